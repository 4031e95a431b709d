---
- name: Get a certificate for each server
  vars:
    mailraft_web_server: "{{ 'apache2' if 'apache2' in mailraft_source.services else 'nginx' }}"
    mailraft_reload: systemctl reload postfix dovecot mailraft-host {{ mailraft_web_server }}
    # Each server has its own name for it, so that files copied from the other one never get in certbot's way.
    mailraft_lineage: mailraft-{{ mailraft_host.machine_id[:8] }}
  block:
    - name: Install certbot
      ansible.builtin.apt:
        name: [certbot, "{{ mailraft_web_server }}"]
      when: "['certbot', mailraft_web_server] is not subset(mailraft_host.packages)"

    - name: Redirect unknown challenges to the other server
      ansible.builtin.template:
        src: "{{ mailraft_web_server }}.conf.j2"
        dest: /etc/{{ 'apache2/conf-enabled' if mailraft_web_server == 'apache2' else 'nginx/conf.d' }}/certbot.conf
        mode: "0644"

    # verify.yml collects the failures of this task and the next.
    - name: Reload the web server and request a certificate # noqa: command-instead-of-module
      ansible.builtin.shell: >-
        systemctl enable --quiet {{ mailraft_web_server }} && systemctl reload-or-restart {{ mailraft_web_server }} &&
        certbot certonly --non-interactive --agree-tos --email {{ mailraft_certificate_email | quote }} --keep-until-expiring
        --webroot -w /var/www/html --cert-name {{ mailraft_lineage }}
        -d {{ (mailraft_certificate_names + [mailraft_host.fqdn]) | join(',') | quote }} --deploy-hook {{ mailraft_reload | quote }}
      register: mailraft_certbot
      changed_when: true
      failed_when: false

    # The links give the certificate the same path on both servers. The script has no pipes, only regular expressions.
    - name: Switch Postfix, Dovecot and Apache to the certificate # noqa: risky-shell-pipe
      ansible.builtin.shell:
        cmd: |
          set -e
          dir=/etc/letsencrypt/mail
          mkdir -p $dir /var/lib/mailraft-deploy
          ln -sf ../live/{{ mailraft_lineage }}/fullchain.pem ../live/{{ mailraft_lineage }}/privkey.pem $dir
          postconf -e smtpd_tls_cert_file=$dir/fullchain.pem smtpd_tls_key_file=$dir/privkey.pem
          for file in $(grep -lsE '^ssl_(server_)?(cert|key)' /etc/dovecot/*.conf /etc/dovecot/conf.d/*.conf); do
            sed -Ei --follow-symlinks "s#^((ssl_server_cert_file|ssl_cert) *= *<?).*#\1$dir/fullchain.pem#
              s#^((ssl_server_key_file|ssl_key) *= *<?).*#\1$dir/privkey.pem#" "$file"
          done
          for file in {{ mailraft_plan.apache_sites | map('quote') | join(' ') }}; do
            sed -Ei --follow-symlinks "s#^(\s*SSLCertificateFile\s+).*#\1$dir/fullchain.pem#
              s#^(\s*SSLCertificateKeyFile\s+).*#\1$dir/privkey.pem#; /^\s*SSLCertificateChainFile/d" "$file"
          done
          case $(doveconf -n) in
          *$dir/fullchain.pem*) ;;
          *) echo "cannot find the certificate settings of Dovecot; point them at the files in $dir, and rerun" >&2; exit 1 ;;
          esac
          {{ mailraft_reload }}
          echo {{ mailraft_certificate_names | join(' ') | quote }} >/var/lib/mailraft-deploy/certificate
      register: mailraft_certificate_switch
      changed_when: true
      failed_when: false
      # Switching only one server would make their settings differ.
      when: mailraft_certbot.rc == 0 and hostvars[mailraft_peer_name].mailraft_certbot.rc | default(0) == 0
