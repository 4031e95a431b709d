# Not even this host may relay. Mail is indexed as it arrives, folders expire, and moving mail to Junk runs a program.
add_virtual_users ', 2000 as uid, 2000 as gid' 'fts fts_xapian'
add_quota_policy reject_unauth_destination
write_spam_rule /etc/dovecot/after.sieve
mkdir /etc/dovecot/programs
printf '#!/bin/sh\ncat >/dev/null\n' | install /dev/stdin /etc/dovecot/programs/learn
configure <<'END'
ssl = required
namespace inbox {
  mailbox Junk {
    autoexpunge = 30d
  }
}
protocol imap {
  mail_plugins = $mail_plugins imap_sieve
}
service indexer-worker {
  vsz_limit = 0
}
plugin {
  fts = xapian
  fts_xapian = partial=3 full=20
  fts_autoindex = yes
  sieve_after = /etc/dovecot/after.sieve
  sieve_plugins = sieve_imapsieve sieve_extprograms
  sieve_global_extensions = +vnd.dovecot.pipe
  sieve_pipe_bin_dir = /etc/dovecot/programs
  imapsieve_mailbox1_name = Junk
  imapsieve_mailbox1_causes = COPY
  imapsieve_mailbox1_before = /etc/dovecot/learn.sieve
}
END
echo 'require ["vnd.dovecot.pipe", "copy"]; pipe :copy "learn";' >/etc/dovecot/learn.sieve
systemctl restart dovecot # sievec asks the running Dovecot for its settings
sievec /etc/dovecot/learn.sieve
