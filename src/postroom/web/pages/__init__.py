"""The pages: each reads its parameters, calls `postroom.operations`, and renders a template."""
