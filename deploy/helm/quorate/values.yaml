# docs/operating/kubernetes.md explains how to install and change a cluster.
# `helm upgrade --reuse-values` ignores this file, so the templates must repeat the default of each new value.

# Required: the image that you have built from the Dockerfile, with its tag.
image: ""
imagePullSecrets: []

# Required: the name of a Secret whose key `secret` holds the output of `quorate secret new`.
existingSecret: ""

# The number of nodes. Before you lower it, remove the last nodes with `quorate member remove`, and delete their claims.
replicas: 3

# The number of pods that create the cluster (all others join it), and of its shards. Neither can be changed later.
founders: 3
shards: 1

# If true, a pod with an empty volume joins, and never creates a cluster. `helm upgrade` does that by itself once a
# pod has been ready. Set it for tools that only render the chart, such as Argo CD.
founded: false

# Further settings of all nodes, by the names of their flags, such as `log-format: json`. A change restarts the pods.
# With `sentinel-master: mymaster`, Redis clients can use the pods as their Sentinels.
settings: {}

# Further names for the certificate of the nodes, such as that of a load balancer.
tlsNames: []
# The name of a Secret of the type kubernetes.io/tls, if clients are to get your own certificate. It must be valid
# for the names of the service and of each pod.
tlsSecret: ""

# The volume of each pod. It must be a block volume or a local disk, not NFS.
storage:
  size: 10Gi
  # Empty: the default class.
  className: ""

# A node refuses new data before it reaches its memory limit. If the request is lower, it also does so when its machine
# is full. A limit for the CPU would cause elections.
resources:
  requests:
    cpu: 500m
    memory: 2Gi
  limits:
    memory: 2Gi

# The label of a pod that names its zone. Kubernetes 1.35 and later copy this one from the machine. Empty: none.
zoneLabel: topology.kubernetes.io/zone
# Instead of the label, for older Kubernetes: the zones in which the volumes of pods 1, 2, ... are.
zones: []

# `required` gives each pod a machine of its own. `preferred` lets pods share one, for tests.
antiAffinity: required
nodeSelector: {}
tolerations: []
priorityClassName: ""
podLabels: {}
podAnnotations: {}

# The user and the group of all pods and their volumes. Set it to "" where the platform chooses them, as OpenShift does.
userId: 65532

# A CronJob that saves backups, if you name a PersistentVolumeClaim. The claim is yours, so it outlives the release.
backup:
  existingClaim: ""
  schedule: "0 3 * * *"
  # The number of backups that stay.
  keep: 7
  # Only for its pod, for example to keep the sidecar of a service mesh away, with which the job would never end.
  podLabels: {}
  podAnnotations: {}

# The pods have the annotations prometheus.io/*. The Prometheus Operator needs a PodMonitor instead.
podMonitor:
  enabled: false
  labels: {}
  # To scrape /metrics/topics too, for autoscalers and the alerts about tasks: the name of a Secret with the `username`
  # and `password` of a monitor user, and with `ca.pem`.
  topicsSecret: ""
  # A pattern such as `shop:*`, to scrape only these topics. A user with prefixes needs one.
  topicsMatch: ""

clusterDomain: cluster.local
# True if the first address of a pod is an IPv6 address.
ipv6: false
