"""Formats stored values for people to read, including Kubernetes objects (protobuf or JSON).

text      any value as readable lines
jsontext  JSON with its stored digits and escapes
yamltext  a dictionary as YAML
units     sizes and counts
escape    makes untrusted text safe for a terminal or a log
kube      decodes Kubernetes objects, and hides the values of Secrets
"""
