# Static pod that runs a Spine server in the place of kubeadm's etcd. docs/etcd.md fills in the four words in capitals.
apiVersion: v1
kind: Pod
metadata:
  name: spine
  namespace: kube-system
  labels: { component: spine, tier: control-plane }
spec:
  hostNetwork: true
  priority: 2000001000
  priorityClassName: system-node-critical
  securityContext:
    # Only root may read kubeadm's keys.
    runAsUser: 0
    seccompProfile: { type: RuntimeDefault }
  containers:
    - name: spine
      image: IMAGE
      imagePullPolicy: IfNotPresent
      args:
        - serve
        - --name=NODE_NAME
        - --data-dir=/var/lib/spine
        # On every node, so that a server with an empty disk never creates an empty cluster.
        - --join=PEERS
        # As with kubeadm's etcd, the only credential is a certificate of etcd's CA.
        - --governance=open
        - --etcd-addr=127.0.0.1:2379,NODE_IP:2379
        - --tls-cert=/etc/kubernetes/pki/etcd/server.crt
        - --tls-key=/etc/kubernetes/pki/etcd/server.key
        # Each client needs a certificate of this CA, and the ports that aren't named here are off.
        - --tls-client-ca=/etc/kubernetes/pki/etcd/ca.crt
        - --peer-addr=NODE_IP:2380
        - --peer-tls=require
        - --peer-tls-cert=/etc/kubernetes/pki/etcd/peer.crt
        - --peer-tls-key=/etc/kubernetes/pki/etcd/peer.key
        - --peer-tls-ca=/etc/kubernetes/pki/etcd/ca.crt
        # kubeadm puts this name into the certificates of all servers, and into none of a client.
        - --peer-tls-name=localhost
        - --metrics-addr=127.0.0.1:2381
      # A start applies the log after the last checkpoint, and gets ten minutes.
      startupProbe:
        httpGet: { host: 127.0.0.1, port: 2381, path: /livez }
        periodSeconds: 2
        timeoutSeconds: 15
        failureThreshold: 300
      livenessProbe:
        httpGet: { host: 127.0.0.1, port: 2381, path: /livez }
        timeoutSeconds: 15
        failureThreshold: 8
      readinessProbe:
        httpGet: { host: 127.0.0.1, port: 2381, path: /readyz }
        periodSeconds: 1
        timeoutSeconds: 15
      resources:
        requests: { cpu: 100m, memory: 512Mi }
      securityContext:
        allowPrivilegeEscalation: false
        capabilities: { drop: [ALL] }
      volumeMounts:
        - { name: data, mountPath: /var/lib/spine }
        - { name: certificates, mountPath: /etc/kubernetes/pki/etcd, readOnly: true }
  volumes:
    - name: data
      hostPath: { path: /var/lib/spine, type: DirectoryOrCreate }
    - name: certificates
      hostPath: { path: /etc/kubernetes/pki/etcd, type: Directory }
