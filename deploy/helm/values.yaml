# See docs/queue/kubernetes.md. You need to set image.repository, and smarthost or lmtp.

image:
  repository: mailraft
  tag: "" # default: the chart's version
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Number of members: 3, 5 or 7. Run "mailraft boundary remove" before you lower it.
# Never use "kubectl scale" or an autoscaler.
replicas: 3

# Set this after installing, so that losing every volume doesn't start a new, empty cluster.
forbidFormation: false

# Run the pods without their members, for commands such as "mailraft boundary recover". This stops all mail.
maintenance: false

# Names of existing Secrets. Changes to their contents don't need a restart. The names don't depend
# on the release's, so set them and smarthost.passwordSecret for a second release in the same namespace.
joinSecret: mailraft-join # key "secret": at least 32 random characters, which give access to all mail
tlsSecret: mailraft-tls # keys "tls.crt" and "tls.key", for STARTTLS
usersSecret: mailraft-users # one key for each SMTP AUTH user, with the password as its value; "" closes port 587

# Networks that may relay on port 25 without logging in. They have no rate limits, but
# each address may only have 100 sessions per member, unless it's in exempt-networks.
relayNetworks: []

# An address that replaces the sender of your applications' mail, if the smart host only accepts its account's own.
rewriteSender: ""

# The server for all mail that isn't for lmtp.domains.
smarthost:
  address: "" # smtp://HOST:PORT, or smtps://HOST:PORT for implicit TLS
  tls: verified # "off", may, required or verified
  ca: "" # PEM certificates to trust instead of the public CAs
  user: ""
  # Key "password", or "client-secret" with oauth; only used if user is set. Add the key "host" with the
  # smart host's name, so that a rollback can't send the secret to another provider.
  passwordSecret: mailraft-smarthost
  mechanism: "" # plain, login or cram-md5, or with oauth, xoauth2 or oauthbearer; chosen automatically if empty
  # Log in as user with an OAuth token, which the members request from tokenURL.
  oauth:
    tokenURL: ""
    clientID: ""
    scope: ""
  clientCertSecret: "" # keys "tls.crt", "tls.key" and optionally "host": a TLS client certificate, with or without user
  # More settings for this next hop, in the format of "mailraft directory export". See docs/queue/relay.md.
  settings: {} # such as {rate: 10/1s, connections_max: 6, remove_headers: [Received], add_headers: ["X-Stream: shop"]}

# Keys that sign relayed mail, if its From address is in its application's senders or is rewriteSender.
# Each Secret has the private key as "key". To exempt a next hop, put "dkim: []" in its settings.
dkim: [] # such as [{domain: example.org, selector: relay, secret: mailraft-dkim}]

# Endpoints for the events of settings.applications. Each Secret has the signing secrets as "secret".
# A URL may contain a token, so the chart keeps it in a Secret, RELEASE-config. Protect your values file too.
webhooks: {} # such as {shop: {url: "https://shop.example.org/mail-events", secret: shop-webhook}}

# The mailbox server for your own domains. Anyone who can reach port 25 may send to them.
lmtp:
  address: "" # lmtp://HOST:PORT
  domains: []
  # Ask the server whether each recipient exists. Without this, mail for unknown users is accepted and
  # then bounced, so that forged senders get backscatter.
  verify: true

# Applications, and more routes and parameters, in the format of "mailraft directory export". Lists are added to
# the chart's. See docs/queue/applications.md.
# Without a mailbox server, parameters.safety-net-hold-time defaults to 1h, so you can only resubmit the last
# hour's relayed mail. Raise it to 1d if storage.size has room for a day's mail.
settings: {} # such as {applications: [{name: shop, senders: ["@example.org"], webhook: shop}]}

# More settings for mailraft.toml, as TOML text. Tables are merged with the chart's, but lists replace them.
extraConfig: ""
extraVolumes: []
extraVolumeMounts: []
extraEnv: [] # for the members, such as [{name: HTTPS_PROXY, value: "http://proxy.example.org:3128"}]

# The ports behind the Service's 25 and 587. With network policies on Amazon EKS, set them to 25 and 587 too.
containerPorts:
  smtp: 2525
  submission: 2587

service:
  type: ClusterIP
  annotations: {}
  loadBalancerSourceRanges: []
  externalTrafficPolicy: Local # only used by NodePort and LoadBalancer
  # Set this once you've checked that the members see the real addresses of outside clients. Until
  # then, NodePort and LoadBalancer can't be combined with relay networks.
  preservesClientAddresses: false

# Seconds for which a stopping pod still accepts mail. Raise it if a load balancer takes longer to drop the pod.
shutdownDelay: 5

# The cluster port only admits members. These lists of peers restrict the other ports, which are open if they're empty.
networkPolicy:
  enabled: true
  smtpFrom: []
  metricsFrom: []

# Resources for the Prometheus Operator.
monitoring:
  podMonitor: false
  rules: false # they cover every mailraft cluster, so enable them in only one release
  labels: {} # for your Prometheus to select them by

storage:
  size: 20Gi
  className: "" # default: the cluster's default class

resources:
  requests: {cpu: 100m, memory: 256Mi}
  limits: {memory: 1Gi}

antiAffinity: required # "preferred" lets members share a node, whose failure can then lose mail
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
podLabels: {} # also for the pod of "helm test"
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
clusterDomain: cluster.local
