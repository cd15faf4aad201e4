# docs/kubernetes.md is the guide. Set `image` and one source in `device`; a new disk also needs `mkfs.enabled`.
# In your own values, a key without a value deletes its defaults: omit the key, or write {}.

image:
  repository: localhost/etcfs # the name in the archive that `./dev image` writes
  tag: "" # default: the chart's appVersion
  pullPolicy: IfNotPresent
  pullSecrets: [] # names of Secrets

# The filesystem's name in etcd. Default: the release's name.
filesystem: ""

# The shared disk. Set exactly one of hostPath, existingClaim and claim.size.
device:
  hostPath: "" # a path under /dev that names this disk on every node
  existingClaim: "" # a ReadWriteMany claim with volumeMode Block
  claim: # the chart creates such a claim, and keeps it on uninstall
    size: ""
    storageClassName: ""

# A Job that creates the filesystem unless it exists. It refuses a disk with a known signature.
mkfs:
  enabled: false
  overwrite: redirect # or in-place; see docs/sizing.md
  arenaSize: ""

# The nodes that can reach the disk. These three settings apply to every pod except etcd's.
nodeSelector: {}
nodeAffinity: {}
tolerations: []
# For the mount and CSI pods. Otherwise a new taint can remove them while applications still use their volumes.
tolerateAllTaints: true

kubeletDir: /var/lib/kubelet
hostDir: /var/lib/etcfs # each node mounts the filesystem at HOSTDIR/RELEASE/mnt
clusterDomain: cluster.local

# What some platforms need to admit the pods. `auto` detects the platform; with `helm template`, write true.
admission:
  priorityQuota: auto # GKE: a ResourceQuota that allows the pods' priority classes and limits nothing
  privilegedSCC: auto # OpenShift: the right of the release's ServiceAccounts to use the SCC `privileged`

etcd:
  # Endpoints of an external etcd, never the API server's. If the list is empty, the chart runs three members.
  endpoints: []
  # A Secret with ca.crt, tls.crt and tls.key. The chart generates one for the bundled etcd.
  clientSecret: ""
  # A login to an external etcd. The Secret has the key `password`; clientSecret then needs only ca.crt.
  user: ""
  passwordSecret: ""
  # Accept an external etcd without clientSecret. Whoever reaches such an etcd can destroy the filesystem.
  allowInsecure: false
  quotaGiB: 2 # for an external etcd, its --quota-backend-bytes
  bundled:
    image: "" # a full reference to an image with `etcd` in its PATH; default: the EtcFS image
    version: "" # etcd's minor version in that image, such as "3.7"; default: as in the image's tag, or else "3.5"
    storageClassName: "" # default: the cluster's default class
    size: 8Gi # at least four times quotaGiB; it cannot change later
    enlargedTo: "" # the size to which you have enlarged the claims since; `helm template` checks it instead of size
    antiAffinity: required # `preferred` lets members share a node, whose loss then stops the filesystem
    minReadySeconds: 35 # pause between members in an upgrade; longer than the cluster's DNS caches an address
    initialClusterState: new # `existing` while you replace a member
    # Your own certificate for the members, with the common name `etcd`. Set it together with clientSecret.
    serverSecret: ""
    certificates:
      days: 3650
      generation: 1 # change it to renew the generated certificates
    nodeSelector: {}
    tolerations: []
    priorityClassName: system-cluster-critical
    resources: # for a trial; a full database needs 3 GiB of memory per GiB of quotaGiB, and 2 GiB more
      requests: {cpu: 100m, memory: 256Mi}

mount:
  ttl: 15s # longer than the daemon's default, so that kubelet can restart a container within it
  # auto: pr if the disk has qualified when the mkfs Job formatted it, and else none.
  fenceAgent: auto # or none, pr, command:PATH; see docs/runbooks/fencing.md
  handoverWaitSeconds: 60 # how long a terminating pod keeps serving while it waits for its replacement
  peerChannel: # direct connections between the nodes, which make shared work faster
    enabled: true
    useNodeAddress: true # false: listen on the address from which the node reaches etcd
    ports: "" # default: 24400-24463; each release takes the first free one on a node
  extraArgs: [] # options of docs/configuration.md, such as --dirty-bytes=1G
  # For a fence agent:
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []
  serviceAccountAnnotations: {}
  podAnnotations: {}
  priorityClassName: system-node-critical
  resources: # a CPU limit delays heartbeats, and a memory limit can kill the daemon
    requests: {cpu: 100m, memory: 512Mi}
  standbyRequests: {cpu: 10m, memory: 32Mi} # the standby container has the same limits

csi:
  fsGroupPolicy: File # None: kubelet does not change the group of a volume's files
  topology: true # label the nodes that have the disk, and restrict new volumes to them
  keeperSELinuxType: spc_t # the keeper creates a socket in hostDir; "" leaves it the runtime's default type
  podAnnotations: {}
  priorityClassName: system-node-critical
  resources: # for each container
    requests: {cpu: 10m, memory: 32Mi}

# Creates, clones, expands and deletes volumes for claims. Static volumes work without it.
controller:
  enabled: true
  replicas: 2
  provisioner:
    enabled: true
    image: registry.k8s.io/sig-storage/csi-provisioner:v6.3.0
  resizer:
    enabled: true
    image: registry.k8s.io/sig-storage/csi-resizer:v1.14.0
  snapshotter: # needs the VolumeSnapshot CRDs and a snapshot controller in the cluster
    enabled: false
    image: registry.k8s.io/sig-storage/csi-snapshotter:v8.3.0
  priorityClassName: system-cluster-critical
  resources: # for each container
    requests: {cpu: 10m, memory: 32Mi}

storageClass:
  create: true
  name: "" # default: the release's name
  default: false
  reclaimPolicy: Delete # Retain keeps the files of a deleted claim
  parameters: {} # as strings: mode, uid and gid of a new volume's directory; inodes, a limit for each volume; overwrite
  mountOptions: [] # such as ro, nosuid, nodev or noexec

# A second StorageClass, for the disks of KubeVirt's virtual machines: in-place volumes, which CDI clones without a copy.
diskStorageClass:
  create: false
  name: "" # default: RELEASE-disks
  default: false # for virtual machines only
  reclaimPolicy: Delete

# Created only with controller.snapshotter.enabled.
volumeSnapshotClass:
  create: true
  name: "" # default: the release's name
  default: false
  deletionPolicy: Delete # Retain keeps the snapshot of a deleted VolumeSnapshot

# A CronJob that saves the metadata, so that the filesystem survives the loss of etcd.
backup:
  enabled: false
  existingClaim: "" # for the backup files; its storage must not depend on this filesystem, its disk or its etcd
  schedule: "17 2 * * *"
  keep: 2 # each backup holds the blocks that have been deleted or overwritten since it was made
  deadlineSeconds: 3600 # ends a stuck Job, which would hold back the next ones
  restore: "" # the name of a file in the claim: a Job restores it unless etcd has the filesystem
  resources:
    requests: {cpu: 100m, memory: 128Mi}

# One CronJob for each volume, which keeps a copy on another EtcFS filesystem current.
replication:
  # Each has `name` (of the CronJob), `path` (below the filesystem's root), `destination`, and optionally `schedule`.
  volumes: []
  ssh:
    host: "" # such as root@standby; it has the other filesystem mounted
    port: 22
    existingSecret: "" # with the keys ssh-privatekey and known_hosts
  schedule: "*/5 * * * *"
  keep: 0 # received snapshots of each copy; 0 leaves the copy's own number, which is 2 at first
  snapshots: false # also send the volume's own snapshots
  deadlineSeconds: 21600 # ends a stuck Job; the next one continues its transfer
  resources:
    requests: {cpu: 100m, memory: 128Mi}

monitoring:
  port: 0 # such as 9555: serve metrics on this port of each node. Each release needs its own.
  serviceMonitor: false # needs the Prometheus Operator
  rules: false # needs the Prometheus Operator
  dashboard: false # a ConfigMap with the label grafana_dashboard
  labels: {} # for these three objects
