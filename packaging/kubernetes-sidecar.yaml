# A sidecar tells the program of the pod who leads. It can't stop the program: see cli/HTTP.md.
#
# For Kubernetes 1.29 or later. Replace ACCOUNT, the images, and the URL of your program's health check.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: nightly-billing
  annotations:
    eks.amazonaws.com/role-arn: arn:aws:iam::ACCOUNT:role/locks-candidate-eks
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: nightly-billing
spec:
  replicas: 2
  selector: { matchLabels: { app: nightly-billing } }
  strategy: { rollingUpdate: { maxSurge: "100%", maxUnavailable: 0 } }
  template:
    metadata: { labels: { app: nightly-billing } }
    spec:
      serviceAccountName: nightly-billing
      securityContext:                      # for the level `restricted`; any other user than root will do
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile: { type: RuntimeDefault }
      # The program stops first. The sidecar hands off in the rest of this time: see docs/deploy.md.
      terminationGracePeriodSeconds: 30
      initContainers:
        - name: token                       # for POST requests, and for --for-clients if you add it
          image: dynamo-elector
          securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
          command: [/bin/sh, -c, "head -c 30 /dev/urandom | base64 >/elector/token"]
          volumeMounts: [{ name: elector, mountPath: /elector }]
        - name: elector
          image: dynamo-elector
          securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
          restartPolicy: Always             # a sidecar
          # This pod leads, and is ready, only while the check passes. The program has ended before a handoff begins, so
          # --followers-poll and --drain keep that short.
          args: [serve, --name, nightly-billing, --listen, ":4040", --api-token-file, /elector/token,
            --followers-poll, 250ms, --drain, 1s,
            --check, "/bin/busybox wget -q -Y off -O /dev/null http://127.0.0.1:8080/healthz"]
          resources: { requests: { cpu: 100m } }   # and no CPU limit, because a starved leader loses its lease
          volumeMounts: [{ name: elector, mountPath: /elector, readOnly: true }]
          env:                              # `GET /` then names the leader's pod
            - { name: DYNAMO_ELECTOR_OWNER, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
          # Not /startupz: an outage of the table must neither restart this container nor hold up the pod.
          startupProbe: { httpGet: { path: /livez, port: 4040 }, periodSeconds: 1, failureThreshold: 150 }
          livenessProbe: { httpGet: { path: /livez, port: 4040 }, periodSeconds: 5, timeoutSeconds: 5, failureThreshold: 3 }
          readinessProbe: { httpGet: { path: /readyz, port: 4040 }, periodSeconds: 2, failureThreshold: 2 }
      containers:
        - name: nightly-billing
          image: nightly-billing            # asks http://127.0.0.1:4040/leader
          securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
          volumeMounts: [{ name: elector, mountPath: /elector, readOnly: true }]
      volumes: [{ name: elector, emptyDir: { medium: Memory } }]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: nightly-billing
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow   # without the table no pod is ready, and a drain must go on
  selector: { matchLabels: { app: nightly-billing } }
