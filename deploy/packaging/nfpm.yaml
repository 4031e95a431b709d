# Contents of the .deb and .rpm packages. build.sh sets the variables.
name: mailraft
arch: ${ARCH}
platform: linux
version: ${VERSION}
section: mail
maintainer: mailraft maintainers <postmaster@localhost>
description: |
  Replicated mail queue
  mailraft accepts mail on multiple servers and replies 250 only after the
  message is on two disks and committed through Raft.
  It delivers over LMTP or SMTP.

contents:
  - src: ${STAGE}/mailraft
    dst: /usr/bin/mailraft
    expand: true
  - src: ${STAGE}/mailraft-hook
    dst: /usr/bin/mailraft-hook
    expand: true
  - src: ${STAGE}/mailraft.service
    dst: /usr/lib/systemd/system/mailraft.service
    expand: true
  - src: ${STAGE}/mailraft-frontend.service
    dst: /usr/lib/systemd/system/mailraft-frontend.service
    expand: true
  - src: ${STAGE}/mailraft-console.service
    dst: /usr/lib/systemd/system/mailraft-console.service
    expand: true
  - src: ${STAGE}/mailraft-firewall.service
    dst: /usr/lib/systemd/system/mailraft-firewall.service
    expand: true
  - src: ${STAGE}/mailraft-firewall-watch.service
    dst: /usr/lib/systemd/system/mailraft-firewall-watch.service
    expand: true
  - src: ${STAGE}/mailraft-haproxy.service
    dst: /usr/lib/systemd/system/mailraft-haproxy.service
    expand: true
  - src: ${STAGE}/mailraft-reconcile-queue.service
    dst: /usr/lib/systemd/system/mailraft-reconcile-queue.service
    expand: true
  - src: ${STAGE}/mailraft-handover.service
    dst: /usr/lib/systemd/system/mailraft-handover.service
    expand: true
  - src: deploy/packaging/dovecot-restart.conf
    dst: /usr/lib/systemd/system/dovecot.service.d/10-mailraft.conf
    file_info:
      mode: 0644
  - src: ${STAGE}/mailraft-host.service
    dst: /usr/lib/systemd/system/mailraft-host.service
    expand: true
  - src: ${STAGE}/mailraft-restart.service
    dst: /usr/lib/systemd/system/mailraft-restart.service
    expand: true
  - src: deploy/packaging/certbot-hook.sh
    dst: /etc/letsencrypt/renewal-hooks/deploy/mailraft
    type: config
    file_info:
      mode: 0755
  - src: deploy/packaging/needrestart.conf
    dst: /etc/needrestart/conf.d/mailraft.conf
    type: config
    file_info:
      mode: 0644
  - src: ${STAGE}/mailraft-import@.service
    dst: /usr/lib/systemd/system/mailraft-import@.service
    expand: true
  - src: ${STAGE}/mailraft-import@.timer
    dst: /usr/lib/systemd/system/mailraft-import@.timer
    expand: true
  - src: ${STAGE}/mailraft.toml
    dst: /usr/share/mailraft/mailraft.toml
    expand: true
  - src: ${STAGE}/mailraft.8.gz
    dst: /usr/share/man/man8/mailraft.8.gz
    expand: true
  - src: ${STAGE}/mailraft.bash
    dst: /usr/share/bash-completion/completions/mailraft
    expand: true
  - src: ${STAGE}/copyright
    dst: /usr/share/doc/mailraft/copyright
    expand: true
  - src: ${STAGE}/mailraft-alerts.yaml
    dst: /usr/share/doc/mailraft/monitoring/mailraft-alerts.yaml
    expand: true
  - src: ${STAGE}/mailraft-dashboard.json
    dst: /usr/share/doc/mailraft/monitoring/mailraft-dashboard.json
    expand: true
  - src: ${STAGE}/doc
    dst: /usr/share/doc/mailraft
    type: tree
    expand: true
  - src: ${STAGE}/ansible
    dst: /usr/share/ansible/collections/ansible_collections/mailraft/deploy
    type: tree
    expand: true
    packager: deb

# Reconfigure when HAProxy is upgraded, because Debian only restarts its own HAProxy service.
deb:
  triggers:
    interest_noawait: [/usr/sbin/haproxy]

rpm:
  buildhost: localhost # for reproducible builds

scripts:
  postinstall: deploy/packaging/postinstall.sh
  preremove: deploy/packaging/preremove.sh
  postremove: deploy/packaging/postremove.sh

overrides:
  deb:
    depends: [passwd, procps]
    suggests: [ansible-core, nftables]
  rpm:
    depends: [shadow-utils, util-linux]
