package main

import (
	"cmp"
	"net"
	"slices"
	"strings"

	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/install"
	"mailraft/mailhost/site"

	"github.com/urfave/cli/v2"
)

// dovecotSetupCommand spares the administrator from editing Dovecot's configuration by hand. It adds the settings that a
// failover needs. With --peer, it also gets a certificate for the service that synchronizes two servers, and starts the service.
func dovecotSetupCommand() *cli.Command {
	return newCommand("setup", "add the settings for a failover to the Dovecot of this host\n"+
		"It opens a port for LMTP, keeps deleted mail in the folder Expunged, "+
		"and discards repeated deliveries that a mailbox has. "+
		"It keeps your settings, shows each change, reloads Dovecot, and rehearses a delivery to a temporary mailbox. "+
		"You can run it again: the settings of Dovecot keep their values "+
		"if you leave out their flags, but --peer needs all flags of the pair again.\n"+
		"Behind Postfix, use \"host init\" instead. "+
		"For another pair of servers, run it with --doveadm-port on the second one, and then with --peer on the first one. "+
		"There it asks for the secret that the second server has printed, and for a token of the role mailbox.\n"+
		example("mailraft dovecot setup --peer mbx2:12345 --addr mx1:8025,mx2:8025 --database DB1 --copy a --peer-copy b"),
		setUpDovecot,
		&cli.IntFlag{Name: "lmtp-port", DefaultText: "24", Usage: "`PORT` on which the members deliver mail"},
		&cli.IntFlag{
			Name:        "doveadm-port",
			DefaultText: "none",
			Usage:       "`PORT` for the other server of a pair, which also uses the next port; with --peer, the peer's is the default; 0 closes it",
		},
		clearableFlag("listen", "IP `ADDRESS` of these ports; default: Dovecot's setting listen"),
		&cli.IntFlag{
			Name:        "keep-deleted-days",
			DefaultText: "7",
			Usage:       "`DAYS` for which Expunged keeps mail; more than twice safety-net-hold-time",
		},
		confirmFlag("folders (Expunged, public, or both with a comma)",
			"Dovecot deletes old mail in a folder Expunged that users have already, or that a pair does not copy public folders"),
		stringFlag("peer", "`HOST:PORT` of the other server's doveadm port; lets this server synchronize the pair"),
		stringFlag("database", "`NAME` of the database about which the service reports"),
		stringFlag("copy", "`NAME` of the copy on this server"),
		stringFlag("peer-copy", "`NAME` of the copy on the other server"),
		stringFlag("addr", "`HOST:PORT` of the members' cluster ports, separated by commas"),
		presetFlag("identity", install.SyncIdentityDir, "`DIR` for the certificate of the service"),
		boolFlag("dry-run", "show the changes without making them"),
		dovecotConfigFlag,
	)
}

func setUpDovecot(c *cli.Context) error {
	s := newSession(c, nil)
	driven, err := readSyncFlags(c)
	if err := cmp.Or(noArguments.check(c), err); err != nil {
		return err
	}

	options := install.SetupOptions{
		Dovecot:   localDovecot(c),
		Sync:      driven,
		ReadToken: s.readToken,
		Consents:  listConsents(c),
		IsDryRun:  s.isDryRun,
		Out:       s.out,
		Edit: func(o *dovecot.Options) {
			setFromFlag(s, "lmtp-port", &o.LMTPPort)
			setFromFlag(s, "doveadm-port", &o.DoveadmPort)
			setFromFlag(s, "listen", &o.Listen)
			setFromFlag(s, "keep-deleted-days", &o.KeepDeletedDays)
		},
		ReadSecret: func(prompt string) (string, error) { return readSecret(c, prompt) },
	}
	return install.SetUpDovecot(s.ctx, options)
}

// listConsents returns the values of --confirm, which commas separate.
func listConsents(c *cli.Context) []string {
	return strings.FieldsFunc(c.String("confirm"), func(r rune) bool { return r == ',' })
}

// readSyncFlags returns nil unless the flags make this server the driver of a pair.
func readSyncFlags(c *cli.Context) (*site.Sync, error) {
	required := []string{"peer", "database", "copy", "peer-copy", "addr"}
	if !slices.ContainsFunc(required, c.IsSet) {
		return nil, nil
	}
	for _, name := range append(required, "identity") {
		if c.String(name) == "" {
			return nil, usageError("the service needs --peer, --database, --copy, --peer-copy and --addr, but --%s is missing", name)
		}
	}
	if _, _, err := net.SplitHostPort(c.String("peer")); err != nil {
		return nil, usageError("--peer: %w; want HOST:PORT", err)
	}

	return &site.Sync{
		Peer:        c.String("peer"),
		Database:    c.String("database"),
		Copy:        c.String("copy"),
		PeerCopy:    c.String("peer-copy"),
		Members:     strings.Split(c.String("addr"), ","),
		IdentityDir: c.String("identity"),
	}, nil
}
