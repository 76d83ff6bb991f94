# For `kubeadm init --config`: a control plane that stores its state in three raftkv members outside the cluster. Only the
# settings for the store are here; kubeadm has defaults for the others.
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
controlPlaneEndpoint: kubernetes.example:6443
etcd:
  external:
    # All members, so that the API server keeps working if one of them fails.
    endpoints:
      - https://10.0.0.1:2379
      - https://10.0.0.2:2379
      - https://10.0.0.3:2379
    # The CA of the members' certificates, and a client certificate from the CA in their --trusted-ca-file.
    caFile: /etc/kubernetes/pki/etcd/ca.crt
    certFile: /etc/kubernetes/pki/apiserver-etcd-client.crt
    keyFile: /etc/kubernetes/pki/apiserver-etcd-client.key
apiServer:
  extraArgs:
    # The default. The --auto-compaction-retention of the members must be longer (docs/guide/kubernetes.md).
    - {name: etcd-compaction-interval, value: 5m}
