//go:build e2e

package hosts

import "fmt"

const replicatorFile = "/etc/dovecot/replicator.conf"

// replicatorSettings is a typical replicator configuration for Dovecot 2.3.
const replicatorSettings = `mail_plugins = $mail_plugins notify replication
doveadm_password = secret
doveadm_port = 12345
service aggregator {
  fifo_listener replication-notify-fifo {
    user = vmail
  }
  unix_listener replication-notify {
    user = vmail
  }
}
service replicator {
  process_min_avail = 1
  unix_listener replicator-doveadm {
    user = vmail
    mode = 0600
  }
}
service doveadm {
  inet_listener {
    port = 12345
  }
}
plugin {
  mail_replica = tcp:%s
}
`

// migrateFromReplicator populates the second server using Dovecot's replicator,
// then disables it as the guide describes. Anna then deletes enough mail to get
// her mailbox suspended if that were mistaken for data loss. Call check after
// the installation to verify the second server.
func (s *site) migrateFromReplicator() (check func()) {
	const anna = " -u anna@example.org "
	s.typeCommand("host1", "doveadm mailbox create"+anna+"Old && for name in kept $(seq -f deleted%g 30); "+
		"do echo Subject: $name | doveadm save"+anna+"-m Old; done")

	for host, other := range map[string]string{"host1": "192.0.2.12", "host2": "192.0.2.11"} {
		s.writeFile(host, replicatorFile, fmt.Sprintf(replicatorSettings, other))
		s.typeCommand(host, "echo '!include replicator.conf' >>/etc/dovecot/dovecot.conf && systemctl restart dovecot")
	}
	retry(s.t, func() error {
		const finish = "doveadm sync -A -f -d -l 30 && doveadm replicator status"
		_, err := tryDebianHosts("", "run", "host1", "--", "sh", "-c", finish)
		return err
	})

	for _, host := range s.mailboxHosts() {
		s.typeCommand(host, "rm "+replicatorFile+" && sed -i /replicator.conf/d /etc/dovecot/dovecot.conf && systemctl restart dovecot")
	}
	s.typeCommand("host1", "doveadm expunge"+anna+"mailbox Old subject deleted")

	const folder = " /var/vmail/anna@example.org/Maildir/.Old"
	s.typeCommand("host2", "ln $(grep -rlx --exclude='dovecot*' 'Subject: kept'"+folder+") /var/vmail/kept")
	return func() {
		s.typeCommand("host2", "find"+folder+" -samefile /var/vmail/kept | grep . && rm /var/vmail/kept") // it was not copied again
		s.typeCommand("host2", "test $(doveadm search"+anna+"mailbox Old | wc -l) = 1")
	}
}
