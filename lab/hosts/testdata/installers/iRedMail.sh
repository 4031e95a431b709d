# Each domain's transport is a pipe to dovecot-lda, which picks the folder from the
# address extension. LMTP listens on loopback, and each user is their own master user.
# The shared mailbox tables don't support groups, and the firewall drops by default.
# The userdb exempts Trash from the quota, as iRedMail's documentation suggests.
add_virtual_users ", name as master_user, 'maildir:~/Maildir/' as mail, 'Trash:ignore' as quota_rule2" 'mailbox_alias acl mail_log notify'
add_quota_policy reject_unlisted_recipient
table transports "select transport from domains where name = '%s'"
postconf -M 'dovecot/unix=dovecot unix - n n - - pipe flags=DRh user=vmail argv=/usr/lib/dovecot/deliver -f ${sender} -d ${user}@${domain} -m ${extension}'
postconf -e transport_maps=proxy:sqlite:/etc/postfix/transports.cf virtual_transport=dovecot dovecot_destination_recipient_limit=1 \
	'proxy_read_maps = $local_recipient_maps $transport_maps' smtpd_reject_unlisted_sender=yes enable_long_queue_ids=yes \
	enable_original_recipient=no

install -d -o dovecot /var/lib/shares
sqlite3 /var/lib/shares/db 'create table to_user (owner, reader, value); create table to_all (owner, value)'
chown dovecot /var/lib/shares/db
cat >/etc/dovecot/shares.conf <<'END'
connect = /var/lib/shares/db
map {
  pattern = shared/shared-boxes/user/$reader/$owner
  table = to_user
  value_field = value
  fields {
    reader = $reader
    owner = $owner
  }
}
map {
  pattern = shared/shared-boxes/anyone/$owner
  table = to_all
  value_field = value
  fields {
    owner = $owner
  }
}
END

write_spam_rule /etc/dovecot/before.sieve
echo 'boss:{PLAIN}secret' >/etc/dovecot/masters
configure <<'END'
ssl = required
mail_uid = 2000
mail_gid = 2000
first_valid_uid = 2000
last_valid_uid = 2000
auth_master_user_separator = *
passdb {
  driver = passwd-file
  args = /etc/dovecot/masters
  master = yes
}
service auth {
  unix_listener auth-userdb {
    mode = 0660
    user = vmail
  }
}
dict {
  shares = sqlite:/etc/dovecot/shares.conf
}
service dict {
  unix_listener dict {
    user = vmail
  }
}
service stats {
  unix_listener stats-writer {
    user = vmail
  }
}
service lmtp {
  executable = lmtp -L
  user = vmail
  process_min_avail = 2
  inet_listener lmtp {
    address = 127.0.0.1
    port = 24
  }
}
service managesieve-login {
  inet_listener sieve {
    address = 127.0.0.1
  }
}
namespace inbox {
  separator = /
  mailbox Sent {
    auto = subscribe
  }
}
namespace shared {
  type = shared
  separator = /
  prefix = Shared/%%u/
  location = maildir:%%Lh/Maildir:INDEX=%%Lh/Maildir/Shared/%%u
  list = children
}
protocol imap {
  mail_plugins = $mail_plugins imap_quota imap_acl
}
protocol lda {
  mail_plugins = $mail_plugins sieve
  lda_mailbox_autocreate = yes
  lda_mailbox_autosubscribe = yes
}
protocol lmtp {
  lmtp_save_to_detail_mailbox = yes
}
plugin {
  acl = vfile
  acl_shared_dict = proxy::shares
  mailbox_alias_old = Sent
  mailbox_alias_new = Sent Items
  sieve_before = /etc/dovecot/before.sieve
}
END

cat >/etc/nftables.conf <<'END'
flush ruleset
table inet site {
	chain input {
		type filter hook input priority 0; policy drop;
		iif lo accept
		ct state established,related accept
		tcp dport { 25, 110, 143, 993, 995 } accept
	}
}
END
systemctl enable --now nftables
