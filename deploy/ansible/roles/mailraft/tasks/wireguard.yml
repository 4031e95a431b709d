---
- name: Read or generate the tunnel's key pair
  ansible.builtin.shell:
    cmd: |
      set -eo pipefail
      if [ -e wg0.conf ]; then key=$(sed -n 's/^PrivateKey = //p' wg0.conf); else key=$(wg genkey); fi
      echo "$key"
      echo "$key" | wg pubkey
    chdir: /etc/wireguard
    executable: /bin/bash
  register: mailraft_keys
  changed_when: false
  no_log: true

- name: Configure the tunnel, unless it has a configuration that the admin may have edited
  ansible.builtin.template:
    src: wg0.conf.j2
    dest: /etc/wireguard/wg0.conf
    mode: "0600"
    force: false
  diff: false

# Never change the key of a host that has joined. It might be a clone, or the lost host that was replaced.
- name: Update the keys of new hosts
  ansible.builtin.replace:
    path: /etc/wireguard/wg0.conf
    regexp: ^PublicKey = .*\nEndpoint = .*(?=\nAllowedIPs = {{ mailraft_tunnel[item] | regex_escape }}$)
    replace: PublicKey = {{ hostvars[item].mailraft_keys.stdout_lines[1] }}\nEndpoint = {{ mailraft_surveys[item].address }}:51820
  diff: false
  loop: "{{ mailraft_plan.newcomers | reject('eq', inventory_hostname) | list }}"
  when: mailraft_host.configured_tunnel != ''

- name: Start the tunnel, or load its new peers
  ansible.builtin.shell:
    cmd: |
      set -eo pipefail
      if ! systemctl is-enabled --quiet wg-quick@wg0 || ! systemctl is-active --quiet wg-quick@wg0; then
        systemctl enable --now wg-quick@wg0 || { journalctl --no-pager -n 15 -u wg-quick@wg0 >&2; exit 1; }
        echo started
      elif {{ (mailraft_plan.newcomers | length > 0) | lower }}; then
        systemctl reload wg-quick@wg0
        echo reloaded
      fi
    executable: /bin/bash
  register: mailraft_wireguard
  changed_when: mailraft_wireguard.stdout != ''

# Nothing may be listening yet, but a refusal also proves that packets get through.
- name: Test the tunnel
  ansible.builtin.shell:
    cmd: |
      for address in {{ mailraft_tunnel.values() | reject('eq', mailraft_tunnel_address) | join(' ') }}; do
        until error=$(LC_ALL=C timeout 5 bash -c ": </dev/tcp/$address/8025" 2>&1) || [[ $error = *refused* ]]; do
          if [ $SECONDS -gt 60 ]; then
            echo "cannot reach $address through the tunnel; allow UDP port 51820, and all traffic on wg0" >&2
            exit 1
          fi
          sleep 1
        done
      done
    executable: /bin/bash
  changed_when: false
