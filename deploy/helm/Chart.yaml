apiVersion: v2
name: mailraft
description: Raft-replicated mail queue that delivers to a smart host or an LMTP server
# "make packages" sets both versions to that of the image.
version: 0.10.0
appVersion: 0.10.0
kubeVersion: ">=1.30.0-0" # for the preStop sleep action
