# Values of Bitnami's etcd chart, and of charts that include it, which this chart cannot honor. templates/checks.yaml
# rejects each of `values` with `advice`, unless it is unset or one of `harmless`. Without `harmless`, any empty value is.
- values: [auth.rbac.rootPassword, auth.rbac.password]
  advice: Values are stored in the clear with the release. Put the password into a Secret, and set auth.rbac.existingSecret
- values:
    - auth.client.secureTransport
    - auth.client.useAutoTLS
    - auth.client.enableAuthentication
    - auth.client.existingSecret
    - auth.peer.secureTransport
    - auth.peer.useAutoTLS
    - auth.peer.enableAuthentication
    - auth.peer.existingSecret
    - client.secureTransport
    - peer.secureTransport
  advice: Set tls.existingSecret or tls.certManager.issuerRef.name instead, which turns on TLS for clients and peers. tls.clientCertAuth says whether clients need a certificate
- values: [auth.token.privateKey.existingSecret]
  advice: For JWT, mount the key with extraVolumes, and set ETCD_AUTH_TOKEN in extraEnvVars
- values: [startFromSnapshot.enabled]
  advice: Set restore.from to pvc://CLAIM/FILE instead
- values: [disasterRecovery.enabled]
  advice: Set backup.enabled instead, and restore.from after a disaster
- values: [persistence.enabled]
  harmless: [true]
  advice: A member must not forget what it has acknowledged. For a trial, set replicaCount to 1 and a small persistence.size
- values: [persistentVolumeClaimRetentionPolicy.enabled]
  advice: The chart never deletes data. Delete the claims with kubectl
- values: [volumePermissions.enabled]
  advice: It needs root. podSecurityContext.fsGroup makes most volumes writable; for others, use initContainers
- values: [defrag.enabled]
  advice: Members defragment by themselves when they near the quota
- values: [removeMemberOnContainerTermination]
  advice: A member is removed when replicaCount shrinks, and not when its pod restarts
- values: [initialClusterState]
  harmless: ["", new]
  advice: The chart sets the state itself
- values: [preUpgradeJob.enabled]
  harmless: [true]
  advice: Without the hook, nothing would reject a change that loses the quorum. Its values are under resizeJob
- values: [podManagementPolicy]
  harmless: [Parallel]
  advice: No member is ready until a majority runs, so they must start in parallel
- values: [readinessProbe.enabled]
  harmless: [true]
  advice: Without it, an update would stop the next member before the last one serves
- values: [customStartupProbe, customLivenessProbe, customReadinessProbe]
  advice: Set the times in startupProbe, livenessProbe and readinessProbe instead
- values: [configuration, existingConfigmap, command, args]
  advice: Put the settings into extraEnvVars instead
- values: [debug]
  advice: Set logLevel instead
- values: [diagnosticMode.enabled]
  advice: Use `kubectl debug --copy-to` instead
- values: [maxProcs]
  advice: It is a setting of Go's runtime
- values: [lifecycleHooks]
  advice: A member that is stopped transfers leadership by itself
- values: [automountServiceAccountToken, serviceAccount.automountServiceAccountToken]
  advice: Only the members' own container gets a token. For a sidecar, project a token with extraVolumes
- values: [podAffinityPreset]
  advice: Set affinity.podAffinity instead
- values: [namespaceOverride]
  advice: Install the release with --namespace instead
- values: [extraDeploy, extraVolumeClaimTemplates, shareProcessNamespace, kubeVersion]
  advice: Use a parent chart or a post-renderer for it
- values: [containerPorts.client]
  harmless: [2379]
  advice: The members' ports are fixed. service.ports.client sets that of the Service
- values: [containerPorts.peer, service.ports.peer, service.peerPort]
  harmless: [2380]
  advice: The peer port is fixed
- values: [containerPorts.metrics, service.ports.metrics]
  harmless: [2381]
  advice: Metrics are on port 2381 of the pods
- values: [service.enabled]
  harmless: [true]
  advice: The Service is always created
- values:
    - service.extraPorts
    - service.nodePorts.peer
    - service.nodePorts.metrics
    - service.clientPortNameOverride
    - service.peerPortNameOverride
    - service.metricsPortNameOverride
  advice: The Service has only the port `client`. Create another Service for others
- values: [metrics.podMonitor.scheme]
  harmless: [http]
  advice: Metrics have their own port, without TLS
- values: [metrics.podMonitor.tlsConfig]
  advice: Metrics have their own port, without TLS
