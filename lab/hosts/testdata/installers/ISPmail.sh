# Relaying is denied even from localhost. Mail is indexed on arrival and old Junk is
# expunged. Moving a message into or out of Junk trains the spam filter.
add_virtual_users ', 2000 as uid, 2000 as gid' 'fts fts_xapian'
add_quota_policy reject_unauth_destination
write_spam_rule /etc/dovecot/after.sieve
write_trainer
configure <<'END'
ssl = required
namespace inbox {
  mailbox Junk {
    autoexpunge = 30d
  }
}
protocol imap {
  mail_plugins = $mail_plugins imap_quota imap_sieve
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
  sieve_pipe_bin_dir = /usr/local/lib/training
  imapsieve_mailbox1_name = Junk
  imapsieve_mailbox1_causes = COPY
  imapsieve_mailbox1_before = /etc/dovecot/learn-spam.sieve
  imapsieve_mailbox2_name = *
  imapsieve_mailbox2_from = Junk
  imapsieve_mailbox2_causes = COPY
  imapsieve_mailbox2_before = /etc/dovecot/learn-ham.sieve
}
END
echo 'require ["vnd.dovecot.pipe", "copy"]; pipe :copy "learn" ["spam"];' >/etc/dovecot/learn-spam.sieve
cat >/etc/dovecot/learn-ham.sieve <<'END'
require ["vnd.dovecot.pipe", "copy", "imapsieve", "environment"];
if not environment :is "imap.mailbox" "Trash" { pipe :copy "learn" ["ham"]; }
END
systemctl restart dovecot # sievec reads its settings from the running Dovecot
sievec /etc/dovecot/learn-spam.sieve
sievec /etc/dovecot/learn-ham.sieve
