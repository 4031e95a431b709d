package main

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"mailraft/admin/api"
	"mailraft/mailhost/daemon"
	"mailraft/mailhost/hostconfig"
	"mailraft/mailhost/install"
	"mailraft/member/config"

	"github.com/urfave/cli/v2"
)

// hostCommand returns the "host" commands, which manage a server that runs
// Postfix, Dovecot and a cluster member together.
//
// This file only defines the command line. The work is done in the packages
// under mailhost, mostly install (the installer) and daemon.
func hostCommand() *cli.Command {
	dryRun := boolFlag("dry-run", "run the checks and show the changes without making them")
	verbose := boolFlag("verbose", "show every step and changed line")
	output := outputFlag(outputTable, outputJSON)
	confirm := confirmFlag("risk given in the error message", "it remains unresolved; separate multiple names with commas")

	return newGroup("host", "set up and manage Postfix and Dovecot integration",
		hostPreflightCommand(confirm),
		newCommand("init ADDRESS",
			"start installing two servers and a witness, from your existing mail server\n"+
				"ADDRESS is the second server's IP address. The command reports any problems that block the installation, "+
				"then creates the cluster and prints a join token for each of the other hosts. It doesn't change Postfix or Dovecot. "+
				"If the tokens expire, run it again.\n\n"+
				example("mailraft host init 192.0.2.12"),
			installerActionWithAddress(install.Init), confirm, dryRun, verbose, output),
		newCommand("join",
			"join the cluster as the witness or the second server\n"+
				"Prompts for a token from \"host init\" or \"host replace\", or reads it from standard input. On a mail server, "+
				"it also sets up Dovecot and runs the steps of \"host connect\".\n\n"+
				example("mailraft host join"),
			installerAction(install.Join), confirm, dryRun, verbose, tokenFlag),
		newCommand("replace ADDRESS",
			"permanently remove the other server and prepare for its replacement\n"+
				"ADDRESS is the new server's IP address, which can be the same as the old one's. The command updates the firewall, "+
				"HAProxy and Postfix, changes the pair's shared secret (unless it is your own doveadm_password), "+
				"and prints a token for \"host join\". Mail clients are disconnected once.\n\n"+
				example("mailraft host replace 192.0.2.14"),
			installerActionWithAddress(install.Replace), confirm, dryRun, verbose, output),
		hostRecoverCommand(dryRun, verbose),
		newCommand("firewall",
			"restrict access to internal ports\n"+
				"Adds an nftables table that protects the member's ports, LMTP, doveadm and Dovecot's relocated ports, "+
				"including from local users. Your own rules are left in place. Run it again whenever a member's address changes.\n\n"+
				example("mailraft host firewall --allow 192.0.2.50"),
			installerAction(install.ConfigureFirewall),
			listFlag("allow", "`ADDRESS` or network allowed to access the HTTP port for monitoring; can be repeated; replaces the saved list"),
			confirm, dryRun, verbose),
		newCommand("connect",
			"route deliveries and mail clients to the active Dovecot\n"+
				"Configures Postfix to deliver to mailboxes through the cluster, and puts a dedicated HAProxy instance on the IMAP, "+
				"POP3 and ManageSieve ports. Restarts the member, Postfix and Dovecot, and starts a watchdog to monitor them. "+
				"Run it to complete the installation started by \"host init\", or to restore lost settings. "+
				"If there is nothing to change, it restarts nothing.\n\n"+
				example("mailraft host connect --dry-run"),
			installerAction(install.Connect), confirm, dryRun, verbose, output),
		hostStatusCommand(),
		newCommand("reconfigure",
			"regenerate mailraft's Dovecot, HAProxy and nftables configuration\n"+
				"Runs automatically on every package upgrade, including on hosts configured only with \"dovecot setup\". "+
				"It uses the saved settings. If a service rejects its new files, the old ones are kept. "+
				"Mail clients may be disconnected once.\n\n"+
				example("mailraft host reconfigure"),
			surviveHangup(sessionAction(noArguments, func(s *session) error {
				return install.Reconfigure(s.ctx, localDovecot(s.Context), s.screen)
			})),
			dovecotConfigFlag),
		hostCompareCommand(),
		newCommand("is-active",
			"exit with status 0 only if this is the active server\n"+
				"Put it in front of a cron job so that both servers can share a crontab. Any local user can run it. "+
				"It exits silently with status 1 on the passive server and during a switchover. If it can't tell, it prints the reason and "+
				"exits with 69 (member down), 75 (no quorum) or 78 (host not connected).\n\n"+
				example("mailraft host is-active"),
			noArguments.checkBefore(checkActive)),
		hostPullConfigCommand(),
		hostTakeoverCommand(),
		newCommand("queue-mirror on|off",
			"enable or disable mirroring of the Postfix queue\n"+
				"Mirroring is on by default. Turning it off on either server stops it in both directions.\n\n"+
				example("mailraft host queue-mirror off"),
			surviveHangup(oneArgument.checkBefore(setMirror))),
		newCommand("disconnect",
			"revert to a single server without mailraft\n"+
				"Run this on the passive server first, where it stops all mail services, and then on the active server. "+
				"It waits for the queues to empty and the servers to sync before it stops mailraft. No mail is deleted.\n\n"+
				example("mailraft host disconnect"),
			installerAction(install.Disconnect),
			confirmFlag("member", "this host immediately becomes a standalone server, without any mail still held elsewhere"), verbose),
		hide(newCommand("reconcile-queue",
			"set aside queued mail that the other server has taken over\n"+
				"Runs at boot as mailraft-reconcile-queue.service, before Postfix starts, and waits up to 30 seconds for the other server.\n\n"+
				example("mailraft host reconcile-queue"),
			sessionAction(noArguments, func(s *session) error { return daemon.ReconcileQueue(s.ctx, newLogger("host", "info", false)) }))),
		hide(newCommand("handover",
			"switch over to the other server at shutdown, if it is ready\n"+
				"Runs when mailraft-handover.service stops, and gives up after 22 seconds unless it is making progress. "+
				"It does nothing unless this host is shutting down.\n\n"+
				example("mailraft host handover"),
			connectedAction(noArguments, func(s *session) error {
				s.client.Administrator = "mailraft-handover.service"
				return daemon.HandOver(s.ctx, daemon.Options{Member: s.client, Logger: newLogger("host", "info", false /* asJSON */)})
			}))),
		hide(hostServeCommand()),
	)
}

func hostPreflightCommand(confirm cli.Flag) *cli.Command {
	return newCommand("preflight",
		"check whether \"host init\" supports this server's Postfix and Dovecot\n"+
			"It changes nothing, and also works from an unpacked package, before HAProxy, nftables or a tunnel are set up.\n\n"+
			example("mailraft host preflight"),
		surviveHangup(sessionAction(noArguments, func(s *session) error { return install.Preflight(s.ctx, s.readHostOptions()) })), confirm)
}

func hostServeCommand() *cli.Command {
	return newCommand("serve",
		"run the replication service and watchdog\n"+
			"Runs as mailraft-host.service on both servers of a pair, "+
			"where it maintains the link between them and replicates mailboxes. After \"host connect\", "+
			"it also monitors Postfix, HAProxy, Dovecot and the disk, and reloads mailraft's nftables table if it is missing. "+
			"SIGHUP runs all checks immediately.\n\n"+
			example("mailraft host serve"),
		noArguments.checkBefore(serveHost), dovecotConfigFlag,
		durationFlag("interval", time.Minute, "`TIME` between checks; slow checks run at multiples of it"),
		durationFlag("lost-after", time.Hour, "`TIME` until a failed server's Postfix is deemed lost"))
}

func hostStatusCommand() *cli.Command {
	return newCommand("status",
		"show how far the installation has come on this host\n"+
			"The stage is new, initialized, joining, connecting, connected, witness or member, and the exit code is 0 for all of them. "+
			"It works while the services are stopped. To check the cluster's health, use \"mailraft status\".\n\n"+
			example("mailraft host status -o json"),
		installerAction(install.PrintStatus), outputFlag(outputTable, outputJSON))
}

func hostCompareCommand() *cli.Command {
	return newCommand("compare",
		"show the differences between the two servers\n"+
			"Compares Postfix and Dovecot settings, users and their Dovecot quotas, and certificate names. "+
			"It also compares Postfix maps, Dovecot password files, global Sieve scripts, Rspamd and OpenDKIM configuration, "+
			"and DKIM keys, but not data in SQL or LDAP. Add or exclude paths in /etc/mailraft/compare-paths. "+
			"The exit code is 0 only if every difference has been accepted.\n\n"+
			"With --try, it prompts for a password or reads one from standard input, "+
			"then tests the account on both servers: Dovecot and submission logins, LMTP recipient acceptance, "+
			"quota and active Sieve script. No mail is stored, and the password isn't saved. "+
			"The exit code is 0 only if every step succeeds with the same result on both.\n\n"+
			example("mailraft host compare --accept 'Postfix relayhost'"),
		installerAction(install.Compare),
		listFlag("accept", "`NAME` of a difference to ignore on both servers until either value changes"),
		boolFlag("accept-all", "accept all current differences"),
		stringFlag("try", "existing `USER` account to test on both servers instead of comparing settings"),
		outputFlag(outputTable, outputJSON))
}

func checkActive(c *cli.Context) error {
	isActive, err := hostconfig.IsActive(c.Context)
	if err == nil && !isActive {
		return exit{code: exitFailed}
	}
	return err
}

func hostPullConfigCommand() *cli.Command {
	pull := func(s *session) error { return install.PullConfig(s.ctx, s.readHostOptions(), s.Args().Slice()) }

	return newCommand("pull-config [PATH...]",
		"copy differing configuration files from the other server\n"+
			"Run it on the server that is out of date. It lists the files and asks for confirmation, then backs up the old versions, "+
			"rebuilds maps, and validates and reloads the affected services. If that fails, it restores the backup. "+
			"Password files and DKIM keys are only overwritten if you name them. "+
			"It never deletes files, and never copies main.cf, master.cf or Dovecot settings.\n\n"+
			example("mailraft host pull-config /etc/postfix/virtual"),
		surviveHangup(connectedAction(anyArguments, pull)),
		confirmFlag("source server", "local files will be overwritten without a prompt; use the server's address"),
		boolFlag("dry-run", "list the files without copying them"))
}

func hostTakeoverCommand() *cli.Command {
	return newCommand("takeover-queue",
		"take over and deliver the other server's Postfix queue\n"+
			"Use this if the other server won't be back soon. If it does come back, it won't resend these messages. "+
			"If the queue mirror may be stale, the command reports its age and requires --confirm. "+
			"With discard-copies, it deletes only the stale messages and sends nothing.\n\n"+
			example("mailraft host takeover-queue"),
		installerAction(install.TakeOverQueue),
		boolFlag("hold", "put all the messages in Postfix's hold queue instead of sending them"),
		confirmFlag("action (send-stale or discard-copies)", "possibly stale mirrored messages will be sent or deleted"))
}

// confirm asks a yes-or-no question. Anything but yes, including end of input, means no.
func (s *session) confirm(question string) bool {
	answer, _ := readLine(s.Context, question+" [y/N] ")
	return strings.EqualFold(answer, "y") || strings.EqualFold(answer, "yes")
}

func setMirror(c *cli.Context) error {
	choice := c.Args().First()
	if choice != "on" && choice != "off" {
		return usageError("the argument must be on or off")
	}
	return install.SetMirror(c.Context, install.Options{Screen: screen{c.App.Writer}, Out: c.App.Writer}, choice == "on")
}

func serveHost(c *cli.Context) error {
	if c.Duration("interval") < time.Second {
		return usageError("--interval must be at least 1s")
	}
	if c.Duration("lost-after") < time.Minute {
		return usageError("--lost-after must be at least 1m")
	}

	hangup := make(chan os.Signal, 1)
	signal.Notify(hangup, syscall.SIGHUP)
	defer signal.Stop(hangup)

	// This command has no --socket flag, so use the local member's usual
	// socket. The member logs our requests under the name in Administrator.
	member := api.NewClient(socketPath(""))
	member.Administrator = "mailraft-host.service"
	defer member.Close()

	return daemon.Serve(c.Context, daemon.Options{
		Dovecot:       localDovecot(c),
		CheckInterval: c.Duration("interval"),
		TakeoverAfter: c.Duration("lost-after"),
		Member:        member,
		Reload:        hangup,
		Logger:        newLogger("host", "info", false /* asJSON */),
	})
}

// installerAction turns run, an installer function, into the action for a command
// without arguments. The action calls run with the options from
// [session.readHostOptions], under [surviveHangup].
func installerAction(run func(context.Context, install.Options) error) cli.ActionFunc {
	return surviveHangup(connectedAction(noArguments, func(s *session) error { return run(s.ctx, s.readHostOptions()) }))
}

// installerActionWithAddress is like [installerAction], for a command that
// takes another host's address as its argument.
func installerActionWithAddress(run func(context.Context, install.Options, string) error) cli.ActionFunc {
	return surviveHangup(connectedAction(oneArgument, func(s *session) error { return run(s.ctx, s.readHostOptions(), s.argument) }))
}

// hostExitCode returns the exit code for an error from the packages under
// mailhost, or 0 if [exitCode]'s general rules apply.
func hostExitCode(err error) int {
	switch {
	case errors.As(err, new(install.ConfigError)), errors.Is(err, hostconfig.ErrNotConnected):
		return exitConfig
	case errors.As(err, new(install.UsageError)):
		return exitUsage
	case errors.Is(err, fs.ErrPermission): // the member may be up, even though we can't connect
		return 0
	case errors.Is(err, hostconfig.ErrMemberDown):
		return exitUnreachable
	case errors.Is(err, hostconfig.ErrNoQuorum):
		return exitNoQuorum
	default:
		return 0
	}
}

// readHostOptions returns the installer's options: the flags, the API client,
// and callbacks for prompting the user. All the installer commands share it, so
// a flag that the current command doesn't define reads as its zero value.
func (s *session) readHostOptions() install.Options {
	summaries, details := s.screen, s.rawOut
	var printJSON func(any) error
	if s.output == outputJSON { // standard output must hold nothing but the result
		summaries, details = s.errs, s.App.ErrWriter
		printJSON = func(result any) error { return writeJSON(s.rawOut, result) }
	}
	if !s.isDryRun && !s.Bool("verbose") {
		details = io.Discard
	}

	return install.Options{
		Allow:         s.StringSlice("allow"),
		Confirmations: confirmations(s.Context),
		IsDryRun:      s.isDryRun,
		Accept:        s.StringSlice("accept"),
		AcceptAll:     s.Bool("accept-all"),
		Hold:          s.Bool("hold"),
		TryUser:       s.String("try"),
		Screen:        summaries,
		Out:           details,
		PrintJSON:     printJSON,
		Member:        s.client,
		ReadToken:     s.readToken,
		ReadPassword:  func() (string, error) { return readSecret(s.Context, "Password: ") },
		Confirm:       s.confirm,
		CreateMember:  s.createHostMember,
	}
}

// createHostMember makes this host a cluster member on behalf of the installer.
// It creates a new cluster, like "boundary init", or joins an existing one if
// o.Peer is set, like "boundary join". Unlike those commands, it doesn't print
// the next steps, since the installer has its own.
func (s *session) createHostMember(o install.MemberOptions) (err error) {
	sessionCopy := *s // a copy, because setup replaces the session's API client
	member := &setup{session: &sessionCopy, memberOptions: memberOptions(o), isForInstaller: true}
	member.loadToken = func() (string, error) { return o.Token, nil }
	if o.Peer == "" {
		_, err = member.createBoundary(config.DefaultClusterName)
	} else {
		_, err = member.join()
	}
	return err
}
