# A pod with the volumes of a stopped node, for commands such as `raftcluster recover`. It runs no node.
# README.md says how to use it. It has none of the nodes' labels, so no service leads to it.
apiVersion: v1
kind: Pod
metadata:
  name: raftcluster-repair
spec:
  restartPolicy: Never
  terminationGracePeriodSeconds: 1
  automountServiceAccountToken: false
  # The files that it writes must belong to the node's user.
  securityContext:
    runAsNonRoot: true
    runAsUser: 9777
    runAsGroup: 9777
    fsGroup: 9777
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile:
      type: RuntimeDefault
  containers:
    - name: raftcluster
      # Name the same image as in kubernetes.yaml.
      image: registry.example.org/raftcluster:2.0.0
      command: [sleep, infinity]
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
        - name: tmp
          mountPath: /tmp
  volumes:
    # Name the claims of the pod that you repair.
    - name: data
      persistentVolumeClaim:
        claimName: data-raftcluster-0
    - name: marks
      persistentVolumeClaim:
        claimName: marks-raftcluster-0
    - name: tmp
      emptyDir: {}
