# Stand-ins for charts that include Bitnami's etcd chart: the keys that each sets under `etcd`, and the data of a
# ConfigMap with what it builds from them.
APISIX:
  values:
    etcd:
      image: {registry: docker.io, repository: example/etcd, tag: latest}
      prefix: /routes
      timeout: 10
      watchTimeout: 20
      startupRetry: 3
      auth:
        rbac: {create: false, rootPassword: "", existingSecret: "", existingSecretPasswordKey: ""}
        tls: {enabled: false, existingSecret: "", verify: true, sni: ""}
      containerSecurityContext: {enabled: false}
      service: {port: 2379}
      networkPolicy: {allowExternal: false}
      preUpgradeJob: {podLabels: {"{{ a template }}": "true"}}
      defrag: {cronjob: {podLabels: {"{{ a template }}": "true"}}}
  data: |
    {{- $etcd := .Subcharts.etcd }}
    addresses: {{ .Release.Name }}-etcd.{{ .Release.Namespace }}.svc.{{ $etcd.Values.clusterDomain }}:{{ $etcd.Values.service.port }}
    label: {{ include "common.names.fullname" $etcd }}-client
    password: {{ include "etcd.secretName" $etcd }}/{{ include "etcd.secretPasswordKey" $etcd }}
    metricsHaveTheirOwnPort: {{ quote $etcd.Values.metrics.useSeparateEndpoint }}
Mayastor:
  values:
    etcd:
      image: {registry: docker.io, repository: example/etcd}
      externalUrl: ""
      localpvScConfig: {enabled: true, name: local}
      clusterDomain: cluster.local
      auth: {rbac: {create: false, allowNoneAuthentication: true}}
      persistence: {storageClass: local, size: 2Gi, reclaimPolicy: Delete}
      extraEnvVars: [{name: ETCD_QUOTA_BACKEND_BYTES, value: "8589934592"}]
      volumePermissions: {enabled: true, image: {repository: example/shell}}
      service: {nodePorts: {client: 31000, clientPort: 31000, peerPort: ""}}
      preUpgradeJob: {annotations: {helm.sh/hook-delete-policy: hook-succeeded}}
  data: |
    addresses: {{ .Release.Name }}-etcd:{{ .Values.etcd.service.ports.client }}
Milvus:
  values:
    etcd:
      name: etcd
      image: {repository: example/etcd, tag: "3.5"}
      auth: {rbac: {enabled: false, create: false}, token: {enabled: false}}
      service: {port: 2379, peerPort: 2380}
      pdb: {create: false}
  data: |
    {{- $name := print .Release.Name "-" .Values.etcd.name }}
    addresses: {{ printf "%s-0.%s-headless.%s.svc.%s:2379" $name $name .Release.Namespace .Values.etcd.clusterDomain }}
