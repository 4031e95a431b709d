package main

import (
	"cmp"
	"net"
	"slices"
	"strings"

	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/hostconfig"
	"mailraft/mailhost/install"

	"github.com/urfave/cli/v2"
)

// dovecotSetupCommand returns "dovecot setup", which adds the settings needed
// for failover to the local Dovecot's configuration. With --peer, this server
// runs the pair's replication service, so the command also obtains a cluster
// certificate for it and starts it.
func dovecotSetupCommand() *cli.Command {
	return newCommand("setup", "configure the local Dovecot for failover\n"+
		"Opens an LMTP port and restricts it with nftables, keeps deleted mail in the Expunged folder, "+
		"and discards redeliveries of messages already in the mailbox. Your own settings are preserved. "+
		"The command shows each change, reloads Dovecot, and runs a self-test against a temporary mailbox. "+
		"If you run it again, Dovecot settings whose flags you omit are left unchanged, "+
		"but with --peer you must repeat all of the pair's flags.\n"+
		"Behind Postfix, use \"host init\" instead. For any other pair, run this with --doveadm-port on the second server, "+
		"then with --peer on the first. The first server prompts for the secret printed by the second, "+
		"and for a token with the mailbox role.\n"+
		example("mailraft dovecot setup --peer mbx2:12345 --addr mx1:8025,mx2:8025 --database DB1 --copy a --peer-copy b"),
		surviveHangup(setUpDovecot),
		&cli.IntFlag{Name: "lmtp-port", DefaultText: "24", Usage: "LMTP `PORT` that members deliver to"},
		&cli.IntFlag{
			Name:        "doveadm-port",
			DefaultText: "none",
			Usage: "`PORT` the other server of a pair connects to (the next port is also used); " +
				"defaults to the peer's port with --peer; 0 disables it",
		},
		clearableFlag("listen", "IP `ADDRESS` to bind these ports to; default: Dovecot's listen setting"),
		listFlag("allow", "IP `ADDRESS` or network that may reach these ports, besides this host, --addr and --peer; can be repeated; "+
			"default: private networks; \"any\" leaves this to your own firewall"),
		&cli.IntFlag{
			Name:        "keep-deleted-days",
			DefaultText: "7",
			Usage:       "number of `DAYS` to keep mail in Expunged; must be more than twice safety-net-hold-time",
		},
		confirmFlag("folders (Expunged, public, or both, comma-separated)",
			"Dovecot will delete old mail from users' existing Expunged folders, or that public folders won't be replicated"),
		stringFlag("peer", "`HOST:PORT` of doveadm on the other server; makes this server run replication for the pair"),
		stringFlag("database", "`NAME` of the database to report replication progress for"),
		stringFlag("copy", "`NAME` of the copy on this server"),
		stringFlag("peer-copy", "`NAME` of the copy on the other server"),
		stringFlag("addr", "members' cluster addresses, as a comma-separated list of `HOST:PORT`"),
		flagWithDefault("identity", install.SyncIdentityDir, "`DIR` for the replication service's certificate"),
		boolFlag("dry-run", "show the changes without making them"),
		boolFlag("undo", "remove mailraft's settings and firewall rules from a single server"),
		dovecotConfigFlag,
	)
}

// setUpDovecot turns the flags into options for [install.SetUpDovecot], which
// does the work. Dovecot's settings are passed as an edit to those of the
// previous setup, so that omitted flags keep their values.
func setUpDovecot(c *cli.Context) error {
	s := newSession(c, nil /* client */)
	syncConfig, err := readSyncFlags(c)
	if err := cmp.Or(noArguments.check(c), err); err != nil {
		return err
	}

	options := install.SetupOptions{
		Dovecot:       localDovecot(c),
		Sync:          syncConfig,
		ReadToken:     s.readToken,
		Confirmations: confirmations(c),
		IsDryRun:      s.isDryRun,
		Out:           s.rawOut,
		Edit: func(o *dovecot.Options) {
			setFromFlag(s, "lmtp-port", &o.LMTPPort)
			setFromFlag(s, "doveadm-port", &o.DoveadmPort)
			setFromFlag(s, "listen", &o.Listen)
			setFromFlag(s, "keep-deleted-days", &o.KeepDeletedDays)
			if c.IsSet("allow") {
				o.Allow = strings.FieldsFunc(strings.Join(c.StringSlice("allow"), ","), func(r rune) bool { return r == ',' || r == ' ' })
			}
		},
		ReadSecret: func(prompt string) (string, error) { return readSecret(c, prompt) },
	}
	if !c.Bool("undo") {
		return install.SetUpDovecot(s.ctx, options)
	}

	for _, name := range c.LocalFlagNames() {
		if name != "undo" && name != "dovecot-config" {
			return usageError("--undo cannot be combined with --%s", name)
		}
	}
	return install.UndoDovecotSetup(s.ctx, options)
}

// confirmations returns the comma-separated values of --confirm.
func confirmations(c *cli.Context) []string {
	return strings.FieldsFunc(c.String("confirm"), func(r rune) bool { return r == ',' })
}

// readSyncFlags returns the replication settings given on the command line, or
// nil if there are none. The flags must be given together, except for
// --identity, which has a default.
func readSyncFlags(c *cli.Context) (*hostconfig.Sync, error) {
	required := []string{"peer", "database", "copy", "peer-copy", "addr"}
	if !slices.ContainsFunc(required, c.IsSet) {
		return nil, nil
	}
	for _, name := range append(required, "identity") {
		if c.String(name) == "" {
			return nil, usageError("replication requires --peer, --database, --copy, --peer-copy and --addr, but --%s is missing", name)
		}
	}
	if _, _, err := net.SplitHostPort(c.String("peer")); err != nil {
		return nil, usageError("--peer: %w; expected HOST:PORT", err)
	}

	return &hostconfig.Sync{
		Peer:        c.String("peer"),
		Database:    c.String("database"),
		Copy:        c.String("copy"),
		PeerCopy:    c.String("peer-copy"),
		Members:     strings.Split(c.String("addr"), ","),
		IdentityDir: c.String("identity"),
	}, nil
}
