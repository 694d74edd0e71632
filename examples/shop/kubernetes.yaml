# The workers of the shop. Replace the image with yours, and create the Secret `shop` with QUORATE_URL, `ca.pem` and,
# if you use Sentry, SENTRY_DSN.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop-worker
spec:
  replicas: 2
  selector:
    matchLabels: {app: shop-worker}
  template:
    metadata:
      labels: {app: shop-worker}
    spec:
      # Above the app's grace of 20 s, so that unfinished jobs are requeued without a failure.
      terminationGracePeriodSeconds: 30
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
