package main

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"

	"mailraft/internal/mail"
	"mailraft/internal/program"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/postfix"
	"mailraft/member/boundary"

	"github.com/urfave/cli/v2"
	"mailraft/mailhost/doveadm"
)

// The unit of the package runs "dovecot sync" with the flags in syncOptionsFile.
const (
	syncService     = "mailraft-dovecot"
	syncOptionsFile = "/etc/mailraft/dovecot-sync.env"
	syncIdentityDir = "/var/lib/mailraft-dovecot"
)

var errStoppedPostfix = errors.New("redirects and vacation replies would never leave, because Dovecot gives them to the sendmail " +
	"of a stopped Postfix; start Postfix, or set submission_host in Dovecot; to run Postfix without its ports: " + postfix.FreePortsCommand)

// dovecotSetupCommand spares the administrator from editing Dovecot's configuration by hand. It adds the settings that a
// failover needs. With --peer, it also gets a certificate for the service that synchronizes two servers, and starts the service.
func dovecotSetupCommand() *cli.Command {
	return newCommand("setup", "add the settings for a failover to the Dovecot of this host\n"+
		"It opens a port for LMTP, keeps deleted mail in the folder Expunged, "+
		"and discards repeated deliveries that a mailbox has. "+
		"It keeps your settings, shows each change, and reloads Dovecot. You can run it again: the settings of Dovecot keep their values "+
		"if you leave out their flags, but --peer needs all flags of the pair again.\n"+
		"For a pair of servers, run it with --doveadm-port on the second one, and then with --peer on the first one. "+
		"There it asks for the secret that the second server has printed, and for a token of the role mailbox.\n"+
		example("mailraft dovecot setup --peer mbx2:12345 --addr mx1:8025,mx2:8025 --database DB1 --copy a --peer-copy b"),
		setUpDovecot,
		&cli.IntFlag{Name: "lmtp-port", DefaultText: "24", Usage: "`PORT` on which the members deliver mail"},
		&cli.IntFlag{
			Name:        "doveadm-port",
			DefaultText: "none",
			Usage:       "`PORT` for the other server of a pair, which also uses the next port; with --peer, the peer's is the default; 0 closes it",
		},
		stringFlag("listen", "IP `ADDRESS` of these ports; default: Dovecot's setting listen"),
		&cli.IntFlag{
			Name:        "keep-deleted-days",
			DefaultText: "7",
			Usage:       "`DAYS` for which Expunged keeps mail; more than twice safety-net-hold-time",
		},
		consentFlag("folder Expunged", "Dovecot deletes old mail in it, if users have such a folder already"),
		stringFlag("peer", "`HOST:PORT` of the other server's doveadm port; starts the service that synchronizes the pair"),
		stringFlag("database", "`NAME` of the database about which the service reports"),
		stringFlag("copy", "`NAME` of the copy on this server"),
		stringFlag("peer-copy", "`NAME` of the copy on the other server"),
		stringFlag("addr", "`HOST:PORT` of the members' cluster ports, separated by commas"),
		presetFlag("identity", syncIdentityDir, "`DIR` for the certificate of the service"),
		boolFlag("dry-run", "show the changes without making them"),
		dovecotConfigFlag,
	)
}

func setUpDovecot(c *cli.Context) error {
	s := newSession(c, nil)
	syncFlags, err := collectSyncFlags(c)
	if err := cmp.Or(noArguments.check(c), err); err != nil {
		return err
	}
	setup, err := dovecot.NewSetup(c.Context, localDovecot(c))
	if err != nil {
		return err
	}
	setFromFlag(s, "lmtp-port", &setup.LMTPPort)
	setFromFlag(s, "doveadm-port", &setup.DoveadmPort)
	setFromFlag(s, "listen", &setup.Listen)
	setFromFlag(s, "keep-deleted-days", &setup.KeepDeletedDays)
	if syncFlags != nil {
		_, port, _ := net.SplitHostPort(c.String("peer"))
		peerPort, _ := strconv.Atoi(port) // chooseSecret refuses a wrong address
		setup.DoveadmPort, setup.RunsService = cmp.Or(setup.DoveadmPort, peerPort), true
	}
	if setup.KeepDeletedDays < 1 {
		return usageError("--keep-deleted-days must be at least 1")
	}
	if postfix.SwallowsMail(c.Context, setup.Sendmail(c.Context)) {
		if !c.IsSet("dovecot-config") {
			return configurationError(errStoppedPostfix)
		}
		fmt.Fprintln(s.out, "Warning:", errStoppedPostfix) // another instance of Dovecot may have its own Postfix
	}
	if err := chooseSecret(c, setup); err != nil {
		return err
	}
	plan, err := setup.Plan(c.Context)
	if err != nil {
		return configurationError(err)
	}
	if c.String("consent") != "Expunged" {
		if err := plan.CheckExpungedUnused(c.Context); err != nil {
			return configurationError(fmt.Errorf("%w; rename the folder, or add --consent Expunged if it has only deleted mail", err))
		}
	}
	printFileChanges(s.out, setup, plan)
	if c.Bool("dry-run") {
		fmt.Fprintln(s.out, "dry run: nothing was changed")
		return nil
	}
	if syncFlags != nil { // before a port is open, because the boundary would take an empty server for a healthy one
		if err := enrollSyncService(c); err != nil {
			return err
		}
	}
	if err := plan.Apply(c.Context); err != nil {
		return configurationError(err)
	}
	err = reloadDovecot(c, setup)
	if err == nil && syncFlags != nil {
		err = startSyncService(c, syncFlags)
	}
	if err != nil {
		err = plan.Undo(err)
		_, _ = setup.Reload(c.Context) // closes the ports; if it fails, they were never open
		return err
	}
	printPorts(s.out, setup)
	return nil
}

// collectSyncFlags returns the flags of "dovecot sync", or nil if this server does not run the service.
func collectSyncFlags(c *cli.Context) (flags []string, err error) {
	required := []string{"peer", "database", "copy", "peer-copy", "addr"}
	if !slices.ContainsFunc(required, c.IsSet) {
		return nil, nil
	}
	for _, name := range append(required, "identity") {
		if c.String(name) == "" {
			return nil, usageError("the service needs --peer, --database, --copy, --peer-copy and --addr, but --%s is missing", name)
		}
		flags = append(flags, "--"+name, c.String(name))
	}
	if config := c.String("dovecot-config"); config != "" {
		flags = append(flags, "--dovecot-config", config)
	}
	return flags, nil
}

// chooseSecret sets the password with which the two servers log in to each other's doveadm port. The server that is set
// up first, without --peer, creates the secret. With --peer, the user is asked for it, unless the peer accepts the present one.
func chooseSecret(c *cli.Context, setup *dovecot.Setup) error {
	peer := c.String("peer")
	if peer == "" || c.Bool("dry-run") {
		needsSecret := setup.DoveadmPort != 0 || peer != ""
		if needsSecret && setup.Secret == "" {
			setup.Secret = rand.Text()
		}
		return nil
	}
	err := doveadm.ErrSecret
	if setup.Secret != "" {
		err = doveadm.CheckSecret(c.Context, peer, setup.Secret)
	}
	if errors.Is(err, doveadm.ErrSecret) && !setup.HasOwnSecret {
		if setup.Secret, err = readSecret(c, "Secret of "+peer+": "); err != nil {
			return fmt.Errorf("read the secret: %w", err)
		}
		setup.Secret = strings.TrimSpace(setup.Secret)
		err = doveadm.CheckSecret(c.Context, peer, setup.Secret)
	}
	switch {
	case errors.Is(err, doveadm.ErrSecret) && setup.HasOwnSecret:
		return fmt.Errorf("%s refuses the doveadm_password in your settings; set the same one on both servers", peer)
	case err != nil:
		return fmt.Errorf("log in to %s: %w; this command opens the port there, and prints the secret: "+
			"mailraft dovecot setup --doveadm-port PORT", peer, err)
	}
	return nil
}

// printFileChanges prints the lines that are removed from each file and added to it.
func printFileChanges(w io.Writer, setup *dovecot.Setup, plan *dovecot.Plan) {
	fmt.Fprintf(w, "Dovecot %s with %s: %s to change.\n", setup.Version, setup.Config, countItems(len(plan.Files), "file"))
	for _, f := range plan.Files {
		fmt.Fprintf(w, "\n%s\n", f.Path)
		if isSecret := f.Mode&0o004 == 0; isSecret { // other users may not read the file
			fmt.Fprintln(w, "  (the secret; only root can read it)")
			continue
		}
		printMissingLines(w, "- ", f.Old, f.New)
		printMissingLines(w, "+ ", f.New, f.Old)
	}
	fmt.Fprintln(w)
	for _, note := range plan.Notes {
		fmt.Fprintln(w, "Note:", note)
	}
}

// printMissingLines prints the lines of text that other lacks.
func printMissingLines(w io.Writer, mark, text, other string) {
	others := strings.Split(other, "\n")
	for _, line := range strings.Split(text, "\n") {
		if !slices.Contains(others, line) {
			fmt.Fprintln(w, mark+line)
		}
	}
}

func reloadDovecot(c *cli.Context, setup *dovecot.Setup) error {
	w := c.App.Writer
	isRunning, err := setup.Reload(c.Context)
	switch {
	case err != nil:
		return fmt.Errorf("reload Dovecot: %w", err)
	case isRunning:
		fmt.Fprintln(w, "Dovecot was reloaded.")
	default:
		fmt.Fprintln(w, "Dovecot is not running. It uses the settings when it starts.")
	}
	return nil
}

// printPorts says which hosts may reach the new ports. The secret comes last, so that a script can take it.
func printPorts(w io.Writer, setup *dovecot.Setup) {
	fmt.Fprintf(w, "Let only the members reach port %d, because LMTP asks for no password.\n", setup.LMTPPort)
	if setup.DoveadmPort == 0 {
		return
	}
	fmt.Fprintf(w, "Let only the other mailbox server reach ports %d and %d, because the secret gives full access to this host. "+
		"The synchronization is encrypted, but LMTP is not.\n",
		setup.DoveadmPort, setup.DoveadmPort+1)
	if setup.HasOwnSecret {
		fmt.Fprintln(w, "The secret is the doveadm_password in your settings.")
	} else if !setup.RunsService {
		fmt.Fprintf(w, "Paste this secret when \"mailraft dovecot setup --peer\" asks for it on the other server:\n\n%s\n", setup.Secret)
	}
}

// enrollSyncService gets a certificate unless the service has one. The service renews it.
func enrollSyncService(c *cli.Context) error {
	dir := c.String("identity")
	if _, err := boundary.DialAPI(dir); err == nil {
		fmt.Fprintf(c.App.Writer, "The certificate in %s is kept. "+
			"To get a new one, delete this directory, and run this command again.\n", dir)
		return nil
	}
	host, _ := os.Hostname()
	name := "dovecot@" + host
	token, err := readSecret(c, "Token: ")
	if err == nil {
		member, _, _ := strings.Cut(c.String("addr"), ",")
		err = boundary.Enroll(c.Context, dir, name, member, token)
	}
	if err != nil {
		return fmt.Errorf("get a certificate: %w; nothing was changed; run \"mailraft boundary token --role mailbox\" on a member, "+
			"and this command again; if this host was set up before, first run: mailraft boundary client remove %s", err, name)
	}
	fmt.Fprintf(c.App.Writer, "The certificate of the service is in %s.\n", dir)
	return nil
}

// startSyncService starts "dovecot sync" as a service of systemd. If it cannot use the unit of the package, it prints the command.
func startSyncService(c *cli.Context, flags []string) error {
	if c.IsSet("dovecot-config") || !program.HasUnit(syncService) {
		fmt.Fprintf(c.App.Writer, "Keep this command running as root:\n\n  %s\n", mail.ShellCommand("mailraft dovecot sync", flags...))
		return nil
	}
	if err := os.WriteFile(syncOptionsFile, []byte("OPTIONS="+strings.Join(flags, " ")+"\n"), 0o644); err != nil {
		return err
	}
	for _, verb := range []string{"enable", "restart"} {
		if out, err := exec.CommandContext(c.Context, "systemctl", verb, syncService).CombinedOutput(); err != nil {
			return fmt.Errorf("systemctl %s %s: %w: %s", verb, syncService, err, out)
		}
	}
	fmt.Fprintf(c.App.Writer, "The service %s synchronizes the servers, with the flags in %s. To watch it: journalctl -fu %[1]s\n",
		syncService, syncOptionsFile)
	return nil
}
