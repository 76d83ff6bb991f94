"""Makes the objects of Kubernetes readable: etcd holds most of them as protobuf, and the others as JSON.

      text  any value as lines for a person
  yamltext  a dictionary as YAML
   objects  a stored object as a dictionary
    schema  the names of the fields of Kubernetes' own objects
schemaless  protobuf whose messages are not known
   secrets  what is hidden
characters  what may go to a terminal
"""
