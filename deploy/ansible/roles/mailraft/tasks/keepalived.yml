---
- name: Install keepalived
  ansible.builtin.apt:
    name: [keepalived, curl]
  when: "['keepalived', 'curl'] is not subset(mailraft_host.packages)"

- name: Configure keepalived, unless it has a configuration that the admin may have edited
  ansible.builtin.template:
    src: "{{ item }}.j2"
    dest: /etc/keepalived/{{ item }}
    mode: "0644"
    force: false
  loop: [check-quorum, keepalived.conf]

- name: Update the other server's address, which can change when it's replaced
  ansible.builtin.replace:
    path: /etc/keepalived/keepalived.conf
    regexp: (unicast_peer \{\s+)[\d.]+
    replace: \g<1>{{ mailraft_peer.address }}

- name: Apply keepalived's configuration
  ansible.builtin.import_tasks: restart.yml
  vars:
    mailraft_unit: keepalived
    mailraft_unit_file: /etc/keepalived/keepalived.conf

# If VRRP is blocked, the passive server takes several seconds to claim the address too.
- name: Check that only the active server has the floating IP # noqa: command-instead-of-module
  ansible.builtin.shell:
    cmd: |
      systemctl is-active --quiet keepalived || { echo "keepalived isn't running; see the errors above" >&2; exit 1; }
      streak=0
      for attempt in $(seq 60); do
        held=$(ip -o address show to {{ mailraft_floating_ip }})
        if mailraft host is-active; then [ -n "$held" ]; else [ -z "$held" ]; fi && streak=$((streak + 1)) || streak=0
        [ $streak -lt 6 ] || exit 0
        sleep 2
      done
      echo "the floating IP isn't on just the active server; allow unrouted VRRP (IP protocol 112), and check journalctl -u keepalived" >&2
      exit 1
  register: mailraft_vrrp
  changed_when: false
  failed_when: false # verify.yml collects the failure
