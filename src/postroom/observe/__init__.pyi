# The package exports only its submodules.
