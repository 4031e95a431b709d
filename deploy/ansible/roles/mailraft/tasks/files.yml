---
- name: Keep web applications such as Roundcube from creating their own databases
  ansible.builtin.shell:
    cmd: |
      set -o pipefail
      for name in {{ mailraft_plan.packages | select('match', 'roundcube-core|postfixadmin|phpmyadmin') | join(' ') }}; do
        echo "$name ${name%-core}/dbconfig-install boolean false"
      done | debconf-set-selections
    executable: /bin/bash
  changed_when: true
  when: mailraft_is_target and 'dbconfig-common' in mailraft_plan.packages

- name: Install the same mail software
  ansible.builtin.apt:
    name: "{{ mailraft_plan.packages }}"
  when: mailraft_is_target

- name: Create the mail directories
  ansible.builtin.file:
    path: "{{ item.path }}"
    state: directory
    owner: "{{ item.owner }}"
    group: "{{ item.group }}"
    mode: "{{ item.mode }}"
  loop: "{{ mailraft_source.storage.directories }}"
  when: mailraft_is_target

# The receiver first clears the directories from which admins delete default
# files. Until join.yml has connected both servers, its Postfix takes no mail,
# and a firewall rule closes Dovecot's ports, which can include LMTP.
- name: Copy the configuration
  mailraft.deploy.stream:
    sender: "{{ mailraft_tunnel[mailraft_plan.source] }}"
    receiver: "{{ mailraft_tunnel[mailraft_plan.target] }}"
    is_sender: "{{ mailraft_is_source }}"
    send: |
      paths=()
      for path in {{ mailraft_plan.paths | map('quote') | join(' ') }}; do
        [ ! -e "$path" ] || paths+=("$path")
      done
      tar -cP --hard-dereference --exclude=90-second-server.cnf "${paths[@]}" \
        --no-recursion {{ mailraft_source.named_paths | map('quote') | join(' ') }}
    receive: |
      test -e {{ mailraft_todo_dir }}/files
      systemctl stop {{ mailraft_plan.services | map('quote') | join(' ') }}
      for name in {{ mailraft_plan.unused_services | map('quote') | join(' ') }}; do
        systemctl disable --now "$name"
      done
      rm -rf /etc/dovecot/conf.d /etc/apache2/*-enabled /etc/nginx/sites-enabled
      tar -xP --ignore-zeros
      postconf -e myhostname={{ mailraft_host.fqdn | quote }} 'master_service_disable=inet pickup/unix pickup/fifo'
      postfix check # creates the directory for the sockets that Dovecot listens on

      # Dovecot 2.4 doesn't print its default ports.
      ports=$({ printf '%s\n' 110 143 993 995; doveconf -a | sed -n 's/^ *port = \([1-9]\)/\1/p'; } | sort -u | paste -sd,)
      cat >/var/lib/mailraft-deploy/dovecot.nft <<END
      table inet mailraft-deploy {
        chain input {
          type filter hook input priority -1
          iifname != { "lo", "wg0" } tcp dport { $ports } reject
        }
      }
      END

- name: Never overwrite these files again
  ansible.builtin.import_tasks: finish.yml
  vars:
    mailraft_step: files
