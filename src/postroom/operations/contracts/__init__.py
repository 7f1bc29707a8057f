"""AsyncAPI documents: write an application's, and check its consumers against those of others."""
