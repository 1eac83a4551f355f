# Three nodes in Kubernetes. README.md says how to start and change this cluster, and docs/cluster/containers.md
# what has been tested.
# Postfix runs in other pods of this namespace, with the label raftcluster-client: "true".

# The pods' DNS names, by which the nodes find each other.
apiVersion: v1
kind: Service
metadata:
  name: raftcluster
  labels:
    app.kubernetes.io/name: raftcluster
spec:
  clusterIP: None
  # No pod is ready without a quorum, and there is no quorum until the names resolve.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: raftcluster
  ports:
    - name: peers
      port: 9777
      targetPort: peers
---
# The address that Postfix asks.
apiVersion: v1
kind: Service
metadata:
  name: raftcluster-policy
  labels:
    app.kubernetes.io/name: raftcluster
spec:
  # With true, Postfix would also be sent to pods that are starting or stopping, and mail could pass unchecked in a
  # rollout. The price is that this service refuses connections while there is no quorum. Postfix's default_action then
  # decides in place of the setting on_unavailable, so do not leave it out: Postfix would defer all mail.
  #
  # If you add Postfix to the nodes' own pods, the service for its port 25 does need true. Otherwise a lost quorum takes
  # your MX offline.
  publishNotReadyAddresses: false
  selector:
    app.kubernetes.io/name: raftcluster
  ports:
    - name: policy
      port: 10023
      targetPort: policy
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: raftcluster
  labels:
    app.kubernetes.io/name: raftcluster
spec:
  # Never change this together with RAFTCLUSTER_PEERS. A new pod is not admitted until all others have the longer list,
  # and the rollout that brings them the list would wait for the new pod. Scaling down does not remove a voter.
  replicas: 3
  serviceName: raftcluster
  # The first start needs all pods, and a later start a majority. By default, the second pod would wait for ever for the
  # first to be ready.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  # With Delete, scaling to zero would delete all data. So after shrinking, delete the pod's claims yourself.
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  selector:
    matchLabels:
      app.kubernetes.io/name: raftcluster
  template:
    metadata:
      labels:
        app.kubernetes.io/name: raftcluster
    spec:
      # The hook preStop takes 5 s of this, and the node may need 60 s to hand over.
      terminationGracePeriodSeconds: 65
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 9777
        runAsGroup: 9777
        # New volumes and the secret belong to root. The node reaches them through this group.
        fsGroup: 9777
        # By default, every mount opens all files to the group, and the node has to make its keys private again.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      affinity:
        # Two voters on one host would take the quorum with them. So you need as many hosts as replicas.
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: raftcluster
      containers:
        - name: raftcluster
          # Build the Dockerfile in this folder, push the image to your registry, and name it here.
          image: registry.example.org/raftcluster:2.0.0
          env:
            - name: RAFTCLUSTER_NAME
              value: mail
            - name: RAFTCLUSTER_PEERS
              value: >-
                raftcluster-0=raftcluster-0.raftcluster,
                raftcluster-1=raftcluster-1.raftcluster,
                raftcluster-2=raftcluster-2.raftcluster
            # A new pod cannot find its entry by its address while DNS still has the old one.
            - name: RAFTCLUSTER_NODE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: RAFTCLUSTER_SECRET_FILE
              value: /run/secrets/raftcluster/secret
          ports:
            - name: peers
              containerPort: 9777
            - name: web
              containerPort: 9778
            - name: policy
              containerPort: 10023
          # The node speaks only HTTPS. With the default scheme, these probes would restart it for ever.
          startupProbe:
            httpGet: { path: /live, port: web, scheme: HTTPS }
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 60
          # Not /ready: a restart does not bring back a quorum.
          livenessProbe:
            httpGet: { path: /live, port: web, scheme: HTTPS }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /ready, port: web, scheme: HTTPS }
            # A new pod has a new address, which the others do not learn until their DNS cache expires, after 30 s in
            # CoreDNS. If the next pod stops before that, the quorum is lost. Keep this 10 s above your cache's time.
            # minReadySeconds is no substitute: a drain ignores it, and so does a rollout of Parallel pods in many
            # versions of Kubernetes.
            initialDelaySeconds: 40
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 3
          lifecycle:
            # Every host must have taken the pod out of the policy service before the node closes its port.
            preStop:
              exec:
                command: [sleep, "5"]
          # There is no limit on the processor, because a throttled leader delays the mail of all nodes. Raise the
          # memory with the size of your greylist.
          resources:
            requests:
              cpu: 250m
              memory: 512Mi
            limits:
              memory: 1Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: data
              mountPath: /data
            - name: marks
              mountPath: /marks
            - name: secret
              mountPath: /run/secrets/raftcluster
              readOnly: true
            # `raftcluster files put` needs a writable /tmp.
            - name: tmp
              mountPath: /tmp
      volumes:
        - name: secret
          secret:
            secretName: raftcluster
            # The default lets every user read the file, which a new node refuses.
            defaultMode: 0440
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    # The storage class must give a block device or a local disk. NFS, FUSE and memory do not keep the node's data safe.
    # With several zones, it needs `volumeBindingMode: WaitForFirstConsumer`, or a pod's two volumes may be made in
    # different zones, and the pod never starts.
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi
    # The marker file must outlive the data volume. It keeps pods that have all lost their data from forming an empty
    # cluster.
    - metadata:
        name: marks
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 1Gi
---
# A drain takes one voter at a time, and waits until its successor is ready.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: raftcluster
  labels:
    app.kubernetes.io/name: raftcluster
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: raftcluster
---
# This has an effect only if your network plugin enforces network policies.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: raftcluster
  labels:
    app.kubernetes.io/name: raftcluster
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: raftcluster
  policyTypes: [Ingress]
  ingress:
    # The policy port is neither encrypted nor authenticated, so only Postfix may reach it.
    - from:
        - podSelector:
            matchLabels:
              raftcluster-client: "true"
      ports:
        - port: 10023
    # A policy closes every port that it does not list. These two, for the peers and for the probes and metrics, use TLS
    # and check their clients themselves.
    - ports:
        - port: 9777
        - port: 9778
