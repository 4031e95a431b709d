package main

import (
	"context"
	"io"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"mailraft/admin/api"
	"mailraft/mailhost/install"
	"mailraft/mailhost/service"
	"mailraft/mailhost/site"

	"github.com/urfave/cli/v2"
)

// hostCommand groups the commands for a server that has Postfix, Dovecot and a member. Package mailhost does the work.
func hostCommand() *cli.Command {
	dryRun := boolFlag("dry-run", "check, and show the changes without making them")
	verbose := boolFlag("verbose", "show each step, and each changed line")
	consent := confirmFlag("dangers, separated by commas", "they remain; a refusal names the value")

	return newGroup("host", "join the Postfix, the Dovecot and the member of this host",
		newCommand("init ADDRESS",
			"begin to install two servers and a witness, on the server that has the mail\n"+
				"ADDRESS is the IP address of the second server. The command lists all that is in the way. Then it creates the boundary, "+
				"and prints a token for each other host. It does not change Postfix or Dovecot. If the tokens have expired, repeat it.\n\n"+
				example("mailraft host init 192.0.2.12"),
			onHostWithAddress(install.Init), consent, dryRun, verbose),
		newCommand("join",
			"make this host the witness or the second server\n"+
				"It asks for a token of \"host init\" or \"host replace\", or reads it from standard input. "+
				"On a server, it also sets up Dovecot, and does what \"host connect\" does.\n\n"+
				example("mailraft host join"),
			onHost(install.Join), consent, dryRun, verbose, tokenFlag),
		newCommand("replace ADDRESS",
			"give up the other server, and prepare this one for a new server\n"+
				"ADDRESS is the IP address of the new server, which may be that of the lost one. The command changes the firewall, HAProxy, "+
				"Postfix, and the secret of the pair unless that is your doveadm_password. It prints a token for \"host join\". "+
				"Mail programs lose their connections once.\n\n"+
				example("mailraft host replace 192.0.2.14"),
			onHostWithAddress(install.Replace), consent, dryRun, verbose),
		newCommand("firewall",
			"close the ports that only members may use\n"+
				"It adds a table to nftables for the member's ports, LMTP, doveadm and Dovecot's moved ports, "+
				"which also keeps local users away from them. "+
				"Your own rules stay. Run it again after a member has got another address.\n\n"+
				example("mailraft host firewall --allow 192.0.2.50"),
			onHost(install.Protect),
			listFlag("allow", "`ADDRESS` or network of your monitoring, which may use the HTTP port"), consent, dryRun, verbose),
		newCommand("connect",
			"let mail and mail programs reach the active Dovecot\n"+
				"Postfix passes the mail for mailboxes to the members. An HAProxy of its own takes over the ports of IMAP, POP3 "+
				"and ManageSieve. It restarts the member, Postfix and Dovecot, and starts a service that checks them. "+
				"It finishes what \"host init\" has begun, and restores settings that were lost.\n\n"+
				example("mailraft host connect --dry-run"),
			onHost(install.Connect), consent, dryRun, verbose),
		newCommand("reconfigure",
			"bring mailraft's files for Dovecot, HAProxy and nftables up to date\n"+
				"The package runs it in each update, also on a host that only \"dovecot setup\" has prepared. It uses the saved settings, "+
				"and keeps the old files of a program that rejects the new ones. Mail programs may lose their connections once.\n\n"+
				example("mailraft host reconfigure"),
			expect(noArguments, func(s *session) error { return install.Renew(s.ctx, localDovecot(s.Context), s.screen) }),
			dovecotConfigFlag),
		hostCompareCommand(),
		newCommand("is-active",
			"exit with 0 only if this is the active server\n"+
				"Put it in front of a cron job so that both servers can share a crontab. Any local user can run it. "+
				"It exits silently with 1 on the passive server and during a switchover. If it can't tell, it prints the reason and "+
				"exits with 69 (member down), 75 (no quorum) or 78 (host not connected).\n\n"+
				example("mailraft host is-active"),
			noArguments.guard(checkActive)),
		hostPullConfigCommand(),
		newCommand("takeover-queue",
			"send the mail that has waited in the Postfix of the other server\n"+
				"Run it if that server will not return soon. If it returns nevertheless, it does not send this mail again. "+
				"Copies that may be stale need consent, and the command then says how old they are.\n\n"+
				example("mailraft host takeover-queue"),
			onHost(install.TakeOver),
			confirmFlag("choice, send-stale or discard-copies", "copies that may be stale are sent or deleted")),
		newCommand("queue-mirror on|off",
			"turn the copying of the mail that waits in Postfix on or off\n"+
				"It is on after the installation. If it is off on either server, neither sends copies to the other.\n\n"+
				example("mailraft host queue-mirror off"),
			surviveHangup(oneArgument.guard(setMirror))),
		newCommand("disconnect",
			"go back to one server without mailraft\n"+
				"Run it on the passive server, which then stops all its mail programs, and afterwards on the active one. "+
				"It first waits until the queues are empty and the servers are synchronized. It deletes no mail.\n\n"+
				example("mailraft host disconnect"),
			onHost(install.Disconnect),
			confirmFlag("member", "this host goes on alone at once, without mail that waits elsewhere"), verbose),
		hide(newCommand("reconcile-queue",
			"move the mail aside that the other server has taken over\n"+
				"It runs at boot as mailraft-fence.service, before Postfix, and waits at most 30 seconds for the other server.\n\n"+
				example("mailraft host reconcile-queue"),
			expect(noArguments, func(s *session) error { return service.Fence(s.ctx, newLogger("host", "info", false)) }))),
		hide(newCommand("hand-over",
			"move the users to the other server, if that is ready and this host is shutting down\n"+
				"It runs when mailraft-handover.service stops, and takes at most 30 seconds. At any other time it does nothing.\n\n"+
				example("mailraft host hand-over"),
			askMember(noArguments, func(s *session) error {
				s.client.Administrator = "mailraft-handover.service"
				return service.HandOver(s.ctx, service.Options{Member: s.client, Logger: newLogger("host", "info", false)})
			}))),
		hide(newCommand("serve",
			"run the service of a mailbox server\n"+
				"Both servers of a pair run it as mailraft-host.service. It serves the link between them, and synchronizes the mailboxes. "+
				"After \"host connect\", it also tries Postfix, HAProxy, Dovecot and the disk, "+
				"and loads our table of the firewall if that is missing. SIGHUP runs all checks at once.\n\n"+
				example("mailraft host serve"),
			noArguments.guard(serveHost), dovecotConfigFlag,
			&cli.DurationFlag{Name: "interval", Value: time.Minute, Usage: "`TIME` between two checks; slower ones take multiples of it"},
			&cli.DurationFlag{Name: "lost-after", Value: time.Hour, Usage: "`TIME` after which a dead server's Postfix counts as lost"})),
	)
}

func hostCompareCommand() *cli.Command {
	return newCommand("compare",
		"show the differences between the two servers\n"+
			"It compares the settings of Postfix and Dovecot, the users with the quotas that Dovecot enforces, "+
			"and the names in the certificates. "+
			"It also compares Postfix maps, Dovecot password files, global Sieve scripts, Rspamd and OpenDKIM configuration, "+
			"and DKIM keys, but not data in SQL or LDAP. Add or exclude paths in /etc/mailraft/compare-paths. "+
			"The exit code is 0 only if each difference is accepted.\n\n"+
			"With --try, it asks for a password, or reads it from standard input. It then shows for both servers the logins at "+
			"Dovecot and at submission, whether LMTP accepts the address, the quota, and the active Sieve script. "+
			"It stores neither mail nor the password. The exit code is 0 only if all steps work alike.\n\n"+
			example("mailraft host compare --accept 'Postfix relayhost'"),
		onHost(install.Compare),
		listFlag("accept", "`NAME` of a difference that both servers ignore until one of its values changes"),
		boolFlag("accept-all", "accept all differences that the servers have now"),
		stringFlag("try", "`USER` whose real account is tried on both servers, instead of comparing the settings"))
}

func checkActive(c *cli.Context) error {
	isActive, err := site.IsActive(c.Context)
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
		surviveHangup(askMember(anyArguments, pull)),
		confirmFlag("source server (its address)", "local files are overwritten without a prompt"),
		boolFlag("dry-run", "list the files without copying them"))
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

	member := api.NewClient(socketPath(""))
	member.Administrator = "mailraft-host.service"
	defer member.Close()

	return service.Serve(c.Context, service.Options{
		Dovecot:   localDovecot(c),
		Every:     c.Duration("interval"),
		LostAfter: c.Duration("lost-after"),
		Member:    member,
		Reload:    hangup,
		Logger:    newLogger("host", "info", false),
	})
}

// onHost returns an action that calls run with the flags, and with a way to ask the member.
func onHost(run func(context.Context, install.Options) error) cli.ActionFunc {
	return surviveHangup(askMember(noArguments, func(s *session) error { return run(s.ctx, s.readHostOptions()) }))
}

// onHostWithAddress is onHost for a command whose argument is the address of another host.
func onHostWithAddress(run func(context.Context, install.Options, string) error) cli.ActionFunc {
	return surviveHangup(askMember(oneArgument, func(s *session) error { return run(s.ctx, s.readHostOptions(), s.argument) }))
}

// surviveHangup lets an action go on after its terminal is lost, as nohup does. It could otherwise leave the service stopped.
func surviveHangup(action cli.ActionFunc) cli.ActionFunc {
	return func(c *cli.Context) error {
		signal.Ignore(syscall.SIGHUP)
		return action(c)
	}
}

func (s *session) readHostOptions() install.Options {
	details := io.Discard
	if s.isDryRun || s.Bool("verbose") {
		details = s.out
	}

	return install.Options{
		Allow:        s.StringSlice("allow"),
		Consents:     listConsents(s.Context),
		IsDryRun:     s.isDryRun,
		Accept:       s.StringSlice("accept"),
		AcceptsAll:   s.Bool("accept-all"),
		TriedUser:    s.String("try"),
		Screen:       s.screen,
		Out:          details,
		Member:       s.client,
		ReadToken:    s.readToken,
		ReadPassword: func() (string, error) { return readSecret(s.Context, "Password: ") },
		Confirm:      s.confirm,
		CreateMember: s.createHostMember,
	}
}

// createHostMember does the work of "boundary init" or "boundary join" for the installer, which prints its own next steps.
func (s *session) createHostMember(o install.MemberOptions) (err error) {
	own := *s // the setup replaces the client
	member := &setup{session: &own, MemberOptions: o, token: func() (string, error) { return o.Token, nil }}
	if o.Peer == "" {
		_, err = member.found(usualBoundaryName)
	} else {
		_, err = member.join()
	}
	return err
}
