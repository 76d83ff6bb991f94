{{- if ne (include "raftkv.serviceSuffix" .) "headless" -}}
# For clients that know this name from Bitnami's chart. It resolves to the ready members. It has no names of pods, which
# Kubernetes publishes only under the StatefulSet's serviceName.
apiVersion: v1
kind: Service
metadata:
  {{- include "raftkv.metadata" (dict "root" . "suffix" "headless") | nindent 2 }}
spec:
  clusterIP: None
  selector:
    {{- include "raftkv.memberSelector" . | nindent 4 }}
  ports:
    - {name: client, port: 2379, targetPort: client}
{{- end }}
