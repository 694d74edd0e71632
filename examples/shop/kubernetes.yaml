# The shop: its workers and its web server. Build the image from the Dockerfile, and replace
# `shop:1` with its name in your registry. Create the Secret `shop` with QUORATE_URL, `ca.pem` and, if you use Sentry,
# SENTRY_DSN. Then run `kubectl apply --filename kubernetes.yaml` for each deploy.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop-worker
spec:
  # An autoscaler or `kubectl scale` sets the number of workers. A field `replicas` would reset it at each deploy.
  selector:
    matchLabels: {app: shop-worker}
  template:
    metadata:
      labels: {app: shop-worker}
    spec:
      # Above the app's grace of 20 s, so that running jobs can finish.
      terminationGracePeriodSeconds: 30
      # Otherwise the worker is process 1, ignores a SIGTERM during its imports, and takes jobs until it is killed.
      shareProcessNamespace: true
      containers:
        - name: worker
          image: shop:1
          command: [python, worker.py]
          env:
            - name: QUORATE_URL
              valueFrom: {secretKeyRef: {name: shop, key: QUORATE_URL}}
            - name: QUORATE_CA_FILE
              value: /etc/quorate/ca.pem
            - name: SENTRY_DSN
              valueFrom: {secretKeyRef: {name: shop, key: SENTRY_DSN, optional: true}}
          volumeMounts:
            - {name: ca, mountPath: /etc/quorate, readOnly: true}
          securityContext:
            runAsNonRoot: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
          ports:
            - {name: health, containerPort: 8080}
          startupProbe:
            httpGet: {path: /livez, port: health}
            periodSeconds: 2
            failureThreshold: 30
          # An outage of the cluster does not fail this probe, so it causes no restarts.
          livenessProbe:
            httpGet: {path: /livez, port: health}
            timeoutSeconds: 5
          # A rollout stops if the new workers cannot reach the cluster.
          readinessProbe:
            httpGet: {path: /readyz, port: health}
            timeoutSeconds: 5
      volumes:
        - name: ca
          secret:
            secretName: shop
            items: [{key: ca.pem, path: ca.pem}]
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop-web
spec:
  replicas: 2
  selector:
    matchLabels: {app: shop-web}
  template:
    metadata:
      labels: {app: shop-web}
    spec:
      # A request can wait 30 s for a result.
      terminationGracePeriodSeconds: 45
      shareProcessNamespace: true
      containers:
        - name: web
          image: shop:1
          command: [uvicorn, "shop.web:api", --host=0.0.0.0, --port=8000]
          env:
            - name: QUORATE_URL
              valueFrom: {secretKeyRef: {name: shop, key: QUORATE_URL}}
            - name: QUORATE_CA_FILE
              value: /etc/quorate/ca.pem
            - name: SENTRY_DSN
              valueFrom: {secretKeyRef: {name: shop, key: SENTRY_DSN, optional: true}}
          volumeMounts:
            - {name: ca, mountPath: /etc/quorate, readOnly: true}
          securityContext:
            runAsNonRoot: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
          ports:
            - {name: http, containerPort: 8000}
          # During an outage of the cluster, the server stays in the Service, and answers with status 503.
          readinessProbe:
            tcpSocket: {port: http}
          # The Service still sends requests for a moment after the stop has begun.
          lifecycle:
            preStop:
              exec: {command: [sleep, "5"]}
      volumes:
        - name: ca
          secret:
            secretName: shop
            items: [{key: ca.pem, path: ca.pem}]
---
apiVersion: v1
kind: Service
metadata:
  name: shop-web
spec:
  selector: {app: shop-web}
  ports:
    - {name: http, port: 80, targetPort: http}
