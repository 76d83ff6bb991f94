# Generated from deploy/helm/raftkv by `make manifests`. Edit a copy.
apiVersion: v1
kind: ServiceAccount
metadata:
  labels:
    app.kubernetes.io/name: raftkv
  name: raftkv
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: raftkv
  labels:
    app.kubernetes.io/name: raftkv
rules:
  # The members follow `replicas`.
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: ["raftkv"], verbs: [get]}
  # They record that the cluster exists, and found none beside the claims of an earlier one.
  - {apiGroups: [""], resources: [configmaps], resourceNames: ["raftkv"], verbs: [get, patch]}
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    resourceNames: [data-raftkv-0, data-raftkv-1, data-raftkv-2, data-raftkv-3, data-raftkv-4, data-raftkv-5, data-raftkv-6]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: raftkv
  labels:
    app.kubernetes.io/name: raftkv
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: "raftkv"}
subjects:
  - kind: ServiceAccount
    name: "raftkv"
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: raftkv
  labels:
    app.kubernetes.io/name: raftkv
spec:
  # The members follow this number, from 1 to 7. At 0 they stop, and stay members.
  replicas: 3
  serviceName: raftkv-members
  # A member is ready only when a majority is running, so Kubernetes must start them in parallel.
  podManagementPolicy: Parallel
  # Any change of the template restarts all pods, one at a time from the highest number down. Up to Kubernetes 1.36 that
  # goes on even if a lower one has failed, and 1.37 replaces all that are not available at once. So change it only while
  # all are available. Repairs and scaling leave it as it is.
  updateStrategy:
    type: RollingUpdate
    # Needed even for 0: without it, Kubernetes 1.37 can create a pod from the old template and delete it, for ever.
    rollingUpdate: {partition: 0}
  # Longer than the five seconds that a member must be connected before the others accept a membership change.
  minReadySeconds: 10
  selector:
    matchLabels:
      app.kubernetes.io/name: raftkv
  template:
    metadata:
      labels:
        app.kubernetes.io/name: raftkv
      annotations:
        prometheus.io/port: "2381"
        prometheus.io/scrape: "true"
    spec:
      serviceAccountName: "raftkv"
      # Kubernetes would fill in this alias, and keep it in a rollback to a revision without the account.
      serviceAccount: "raftkv"
      # Only the member's container gets the token, from the volume `kubernetes`.
      automountServiceAccountToken: false
      # Without variables for other Services, which could look like settings.
      enableServiceLinks: false
      # The image's user is 10001.
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      # Time to leave the cluster after a scale-down, to transfer leadership, and to sync the database.
      terminationGracePeriodSeconds: 60
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: raftkv
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: raftkv
      containers:
        - name: raftkv
          # Built from deploy/Dockerfile. Add your registry and your version.
          image: raftkv:VERSION
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          # It looks at the volume and at /etc/raftkv/root, runs `raftkv serve`, and joins or leaves as `replicas` says.
          command: [raftkv, statefulset, serve]
          # Settings are environment variables. The ConfigMap has those that are the same for all members.
          envFrom:
            - configMapRef: {name: raftkv}
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            # Repeated here, because only variables of this list can be used below.
            - name: SCHEME
              valueFrom: {configMapKeyRef: {name: raftkv, key: SCHEME}}
            - {name: DOMAIN, value: raftkv-members.$(NAMESPACE).svc}
            - {name: RAFTKV_STATEFULSET, value: raftkv}
            - {name: RAFTKV_PEER_URL, value: "$(SCHEME)://raftkv-{ordinal}.$(DOMAIN):2380"}
            - {name: ETCD_NAME, value: $(POD)}
            # Not the root of the volume, where some file systems have lost+found.
            - {name: ETCD_DATA_DIR, value: /var/lib/raftkv/data}
            - {name: ETCD_LISTEN_CLIENT_URLS, value: "$(SCHEME)://0.0.0.0:2379"}
            - {name: ETCD_ADVERTISE_CLIENT_URLS, value: "$(SCHEME)://$(POD).$(DOMAIN):2379"}
            - {name: ETCD_LISTEN_PEER_URLS, value: "$(SCHEME)://0.0.0.0:2380"}
            - {name: ETCD_INITIAL_ADVERTISE_PEER_URLS, value: "$(SCHEME)://$(POD).$(DOMAIN):2380"}
            # Plain HTTP, so that the kubelet and Prometheus need no certificate.
            - {name: ETCD_LISTEN_METRICS_URLS, value: "http://0.0.0.0:2381"}
            # For `kubectl exec POD -- raftkv ...`: with TLS, the certificate does not name 127.0.0.1.
            - {name: ETCDCTL_ENDPOINTS, value: $(ETCD_ADVERTISE_CLIENT_URLS)}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          # Alive: the member can read its own store and its disk responds, even without a quorum. By default it has ten
          # minutes to replay a long WAL or to fetch a snapshot.
          startupProbe:
            httpGet: {path: /livez, port: metrics}
            failureThreshold: 120
            periodSeconds: 5
            timeoutSeconds: 5
          # Not too strict: a restarted member must catch up, which would make a slow cluster even slower.
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            failureThreshold: 6
            periodSeconds: 10
            timeoutSeconds: 10
          # Ready: a linearizable read works, so there is a leader and a quorum.
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            failureThreshold: 3
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            requests: {cpu: 500m, memory: 1Gi}
            # Cached pages of the store count too, but the kernel can free them. There is no CPU limit, because a
            # throttled member misses heartbeats.
            limits: {memory: 4Gi}
          volumeMounts:
            - {name: data, mountPath: /var/lib/raftkv}
            - {name: kubernetes, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
            - {name: tls, mountPath: /etc/raftkv/tls, readOnly: true}
            - {name: root, mountPath: /etc/raftkv/root, readOnly: true}
      volumes:
        - name: kubernetes
          projected:
            sources:
              - serviceAccountToken: {path: token}
              - configMap: {name: kube-root-ca.crt}
              - downwardAPI:
                  items: [{path: namespace, fieldRef: {fieldPath: metadata.namespace}}]
        - name: tls
          secret:
            secretName: "raftkv-tls"
            optional: true
            defaultMode: 0440
        # If it exists, the cluster requires a login.
        - name: root
          secret:
            secretName: "raftkv-root"
            optional: true
            defaultMode: 0440
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        # A class with SSDs, local ones if possible. `raftkv doctor disk` in the pod shows whether they are fast enough.
        # storageClassName: fast
        resources:
          requests: {storage: 20Gi}
