"""Decodes the objects that Kubernetes stores."""
