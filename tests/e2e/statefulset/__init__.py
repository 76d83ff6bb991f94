"""`raftkv statefulset`, with real members under a stand-in for Kubernetes."""
