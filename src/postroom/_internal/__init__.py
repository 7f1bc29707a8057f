"""Modules that several layers share, and that are not part of the public interface."""
