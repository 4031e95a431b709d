package install

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"mailraft/internal/phrase"
	"mailraft/internal/program"
	"mailraft/internal/system"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/hostconfig"
	"mailraft/mailhost/postfix"
	"mailraft/mailhost/selftest"
	"mailraft/mailhost/sshlink"
	"mailraft/member/boundary"
)

// This file implements "mailraft dovecot setup". It saves the admin from
// editing Dovecot's configuration manually, and from working out the order in
// which to set up a pair's secret, ports and service. The "mailraft host"
// commands also call SetupOptions.plan and SetupOptions.apply.
//
// For a pair, the command is run on one server with --doveadm-port, which
// generates and prints the secret. It's then run on the other server with
// --peer, which prompts for the secret and makes that server the driver. The
// secret is Dovecot's doveadm_password, so if the site has already set one, we
// use that instead. A DoveadmPort of 0 means that the server isn't part of a
// pair.

// replicationClientPrefix, followed by the hostname, is the replication service's
// client name in the cluster.
const replicationClientPrefix = "dovecot@"

// minSecretLen is the minimum length of a pair's secret. The key for the SSH
// link between the servers is derived from the secret, so anyone who can
// connect to the link can test guesses offline against its public key.
const minSecretLen = 16

var errStoppedPostfix = errors.New("redirects and vacation replies would never be sent: Dovecot uses Postfix's sendmail, but Postfix " +
	"is not running; start Postfix or set submission_host in Dovecot; " +
	"to run Postfix without network listeners: " + phrase.FreePostfixPorts)

// Values for --confirm.
const (
	confirmExpunged = "Expunged" // let Dovecot expire mail in an existing folder named Expunged, where we keep deleted mail
	confirmPublic   = "public"   // accept that public folders aren't replicated
)

// SetupOptions holds the command-line options and I/O for [SetUpDovecot].
type SetupOptions struct {
	Dovecot doveadm.Server
	// Sync holds the replication settings (--peer), which make this server the
	// driver. Nil keeps any saved ones, unless the server is leaving its pair.
	Sync          *hostconfig.Sync
	Confirmations []string // confirmExpunged, confirmPublic, or both
	Secret        string   // the pair's secret, which only the host commands supply; see chooseSecret
	IsDryRun      bool
	Out           io.Writer
	isInstalled   bool // see host.isInstalled

	// Edit applies the admin's choices on top of the options from the previous setup.
	Edit func(*dovecot.Options)
	// ReadSecret prompts for a line of input without echoing it.
	ReadSecret func(prompt string) (string, error)
	// ReadToken returns the token from "mailraft boundary token --role
	// mailbox", which we exchange for the replication service's certificate.
	// It's called only if Sync is set and there's no certificate yet.
	ReadToken func() (string, error)
}

// SetUpDovecot configures Dovecot for failover without touching Postfix,
// HAProxy or the member. In a pair, it also starts mailraft-host, or prints the
// command to run if it can't use the systemd unit.
func SetUpDovecot(ctx context.Context, o SetupOptions) error {
	if !o.IsDryRun {
		// If an upgraded Dovecot rejects the settings from our last setup, stop
		// including them so that we can read its configuration.
		if err := dovecot.ExcludeOldSettings(ctx, o.Dovecot); err != nil {
			return err
		}
	}

	setup, err := dovecot.NewSetup(ctx, o.Dovecot)
	if err != nil {
		return err
	}
	// setup starts with the options saved by the previous run, and plan
	// updates it with the admin's choices.
	wasPaired := setup.DoveadmPort != 0
	rules, err := o.newFirewall(ctx, setup)
	if err != nil {
		return err
	}
	plan, err := o.plan(ctx, setup)
	if err != nil {
		return err
	}

	syncConfig, readErr := hostconfig.ReadSync(o.Dovecot)
	if syncConfig = cmp.Or(o.Sync, syncConfig); setup.DoveadmPort == 0 {
		syncConfig = nil
	}
	err = rules.restrict(setup, syncConfig)
	// Either server of a new pair may be a copy of the other.
	if err == nil && setup.DoveadmPort != 0 && !wasPaired && !o.IsDryRun {
		err = setup.DeleteVirtualIndexes(ctx, o.Out)
	}
	if err == nil {
		err = o.applyPlan(ctx, setup, plan)
	}
	if err != nil || o.IsDryRun {
		return errors.Join(err, rules.rollBack())
	}

	// Config is only set if the admin named a Dovecot configuration file. We
	// only use the systemd unit for the default one.
	isPaired, isDefaultInstance := setup.DoveadmPort != 0, o.Dovecot.Config == ""
	switch hasUnit := isDefaultInstance && program.HasUnit(hostconfig.Service); {
	case isPaired && hasUnit:
		err = errors.Join(controlService(ctx, "enable"), controlService(ctx, "restart"))
		fmt.Fprintf(o.Out, "The %s service connects the two servers. To follow its log: journalctl -fu %[1]s\n", hostconfig.Service)
	case isPaired:
		command := "mailraft host serve"
		if !isDefaultInstance {
			command = phrase.ShellCommand(command, "--dovecot-config", setup.Config)
		}
		fmt.Fprintf(o.Out, "Keep this command running as root:\n\n  %s\n\n", command)
	// The server has just left its pair (--doveadm-port 0), so delete its
	// replication settings and stop replicating.
	case wasPaired && hasUnit:
		err = errors.Join(hostconfig.WriteSync(o.Dovecot, nil), controlService(ctx, "disable"), controlService(ctx, "stop"))
	case wasPaired:
		err = hostconfig.WriteSync(o.Dovecot, nil)
	}

	err = errors.Join(err, readErr, rules.finish())
	rules.printSummary(setup)
	printSecret(o.Out, setup, syncConfig != nil)
	return err
}

// UndoDovecotSetup removes the settings and firewall rules that [SetUpDovecot]
// added to a single server. Of o, it only uses Dovecot and Out.
func UndoDovecotSetup(ctx context.Context, o SetupOptions) error {
	setup, err := dovecot.NewSetup(ctx, o.Dovecot)
	if err != nil {
		return err
	}
	if setup.DoveadmPort != 0 {
		return errors.New(`this server is part of a pair; run "mailraft host disconnect" if you have used "host connect", ` +
			"or else first run: mailraft dovecot setup --doveadm-port 0")
	}
	rules, err := o.newFirewall(ctx, setup)
	if err != nil {
		return err
	}

	err = runSteps(setup.Remove, func() error { return reloadDovecot(ctx, o.Out, setup) }, rules.finish)
	if err == nil {
		fmt.Fprintf(o.Out, "Removed mailraft's settings. Users can now see their deleted mail in %s, where it no longer expires.\n",
			setup.Expunged)
	}
	return err
}

func controlService(ctx context.Context, verb string) error {
	_, err := program.Run(ctx, "" /* input */, "systemctl", verb, hostconfig.Service)
	return err
}

// apply plans and makes the changes to Dovecot. The caller is responsible for
// the firewall.
func (o SetupOptions) apply(ctx context.Context, setup *dovecot.Setup) error {
	plan, err := o.plan(ctx, setup)
	if err != nil {
		return err
	}
	return o.applyPlan(ctx, setup, plan)
}

// applyPlan adds our settings to Dovecot, reloads it and runs the self-test. If
// o.Sync is set, it also obtains the replication service's certificate and
// saves its settings. On any failure, Dovecot's files are restored, either by
// plan.Apply itself or by plan.RollBack, which wraps the error it's given. The
// certificate is kept.
func (o SetupOptions) applyPlan(ctx context.Context, setup *dovecot.Setup, plan *dovecot.Plan) error {
	printFileChanges(o.Out, setup, plan)
	printNotes(o.Out, plan)
	if o.IsDryRun {
		fmt.Fprintln(o.Out, "dry run: no changes made")
		return nil
	}

	// Get the certificate before opening any ports. Without it, the replication
	// service can't tell the members that this server is still empty, and
	// they'd consider it healthy.
	if o.Sync != nil {
		if err := o.enrollReplicationClient(ctx); err != nil {
			return err
		}
	}
	if err := plan.Apply(ctx); err != nil {
		return ConfigError{err}
	}

	err := reloadDovecot(ctx, o.Out, setup)
	if err == nil {
		err = runSelfTest(ctx, o.Out, setup)
	}
	if err == nil && o.Sync != nil {
		err = hostconfig.WriteSync(o.Dovecot, o.Sync)
	}
	if err != nil {
		return plan.RollBack(ctx, err)
	}
	return nil
}

// plan copies the admin's choices from o into setup and returns the changes to
// Dovecot's files. It doesn't write anything. If the server's configuration
// fails any checks, it returns a ConfigError that lists them all.
func (o SetupOptions) plan(ctx context.Context, setup *dovecot.Setup) (*dovecot.Plan, error) {
	o.Edit(&setup.Options)
	setup.IsEstablished = setup.IsEstablished || o.isInstalled
	// SkipsPublic is saved with the options, so the admin only has to confirm once.
	setup.SkipsPublic = setup.SkipsPublic || slices.Contains(o.Confirmations, confirmPublic)
	if o.Sync != nil {
		// With --peer, use the other server's port number unless the admin has
		// chosen one, now or in an earlier run.
		_, port, _ := net.SplitHostPort(o.Sync.Peer)
		peerPort, _ := strconv.Atoi(port) // an invalid port makes the login in chooseSecret fail
		setup.DoveadmPort = cmp.Or(setup.DoveadmPort, peerPort)
	}
	if setup.KeepDeletedDays < 1 {
		return nil, UsageError{errors.New("--keep-deleted-days must be at least 1")}
	}
	if err := o.chooseSecret(ctx, setup); err != nil {
		return nil, err
	}

	plan, err := setup.Plan(ctx)
	err = errors.Join(err, setup.CheckPermissions())
	if err := errors.Join(err, o.checkSecret(setup), o.checkSendmail(ctx, setup), o.checkFolders(ctx, setup, plan)); err != nil {
		return nil, ConfigError{err}
	}
	return plan, nil
}

// checkSecret returns an error if a pair's secret is too short, or if o.Secret
// is set and differs from it. That can happen when chooseSecret has to keep the
// site's own doveadm_password.
func (o SetupOptions) checkSecret(setup *dovecot.Setup) error {
	switch {
	case setup.DoveadmPort == 0:
	case o.Secret != "" && o.Secret != setup.Secret:
		return errors.New("doveadm_password differs from the other server's; set the same password on both servers")
	case len(setup.Secret) < minSecretLen:
		return fmt.Errorf("doveadm_password is shorter than %d characters, but grants root access to both servers in a pair; "+
			`remove it, or generate one with "openssl rand -hex 16" and set it on both servers`, minSecretLen)
	}
	return nil
}

// checkSendmail returns an error if mail sent by Sieve, such as redirects and
// vacation replies, would be stuck in the queue of a stopped Postfix.
func (o SetupOptions) checkSendmail(ctx context.Context, setup *dovecot.Setup) error {
	if !postfix.SwallowsMail(ctx, setup.SendmailProgram(ctx)) {
		return nil
	}
	if o.Dovecot.Config != "" { // a non-default instance may have its own Postfix
		fmt.Fprintln(o.Out, "Warning:", errStoppedPostfix)
		return nil
	}
	return errStoppedPostfix
}

// checkFolders returns an error if the server has public folders or an existing
// Expunged folder, unless the admin has accepted that with --confirm. plan is
// nil if setup.Plan failed.
func (o SetupOptions) checkFolders(ctx context.Context, setup *dovecot.Setup, plan *dovecot.Plan) (failures error) {
	if err := setup.CheckPublicFolders(); err != nil {
		failures = fmt.Errorf("%w; to continue anyway, add --confirm %s", err, o.confirmWith(confirmPublic))
		o.Confirmations = append(slices.Clone(o.Confirmations), confirmPublic) // only affects the next error's suggestion, as o is a copy
	}

	if plan == nil || slices.Contains(o.Confirmations, confirmExpunged) {
		return failures
	}
	if err := plan.CheckExpungedUnused(ctx); err != nil {
		err = fmt.Errorf("%w; rename the folder, or add --confirm %s if it only holds deleted mail", err, o.confirmWith(confirmExpunged))
		return errors.Join(failures, err)
	}
	return failures
}

// confirmWith returns the current value of --confirm with value appended.
func (o SetupOptions) confirmWith(value string) string {
	return strings.Join(append(slices.Clone(o.Confirmations), value), ",")
}

// chooseSecret sets setup.Secret, the password that the two servers use to log
// in to each other's doveadm port. On entry, it holds the site's own password,
// the secret from an earlier setup, or "".
//
// The site's password is never replaced. Otherwise, o.Secret is used if given.
// Failing that, a server without --peer generates a secret if it needs one.
// With --peer, we prompt for it unless the peer accepts the current one.
func (o SetupOptions) chooseSecret(ctx context.Context, setup *dovecot.Setup) error {
	if o.Secret != "" {
		if !setup.HasSiteSecret {
			setup.Secret = o.Secret
		}
		return nil
	}

	// Only prompt with --peer, and never in a dry run. A dry run saves nothing,
	// so it can plan with a random secret instead.
	if o.Sync == nil || o.IsDryRun {
		needsSecret := setup.DoveadmPort != 0 || o.Sync != nil
		if needsSecret && setup.Secret == "" {
			setup.Secret = rand.Text()
		}
		return nil
	}

	// Having no secret counts as a rejection by the peer, so it also leads to
	// the prompt.
	peer := o.Sync.Peer
	err := sshlink.ErrSecret
	if setup.Secret != "" {
		err = logInToPeer(ctx, peer, setup.Secret)
	}
	if errors.Is(err, sshlink.ErrSecret) && !setup.HasSiteSecret {
		if setup.Secret, err = o.ReadSecret("Secret for " + peer + ": "); err != nil {
			return fmt.Errorf("cannot read secret: %w", err)
		}
		setup.Secret = strings.TrimSpace(setup.Secret)
		err = logInToPeer(ctx, peer, setup.Secret)
	}

	switch {
	case errors.Is(err, sshlink.ErrSecret) && setup.HasSiteSecret:
		return fmt.Errorf("%s rejected this server's doveadm_password; set the same password on both servers", peer)
	case err != nil:
		return fmt.Errorf("cannot log in to %s: %w; to open the port and print the secret, run this on that server: "+
			"mailraft dovecot setup --doveadm-port PORT; if this server has a public address, also list it in --allow there", peer, err)
	}
	return nil
}

func reloadDovecot(ctx context.Context, w io.Writer, setup *dovecot.Setup) error {
	isRunning, err := setup.Reload(ctx)
	switch {
	case err != nil:
		return fmt.Errorf("cannot reload Dovecot: %w", err)
	case isRunning:
		fmt.Fprintln(w, "Dovecot reloaded.")
	default:
		fmt.Fprintln(w, "Dovecot is not running. The new settings will take effect when it starts.")
	}
	return nil
}

// runSelfTest checks that a message delivered twice is stored only once, which
// failover relies on. If the test has to be skipped, it only prints a note.
func runSelfTest(ctx context.Context, w io.Writer, setup *dovecot.Setup) error {
	err := selftest.Run(ctx, setup.Server())
	switch {
	case errors.Is(err, dovecot.ErrSelfTestSkipped):
		fmt.Fprintf(w, "Note: %v.\n", err)
	case errors.Is(err, dovecot.ErrDeletionNotKept) && setup.IsEstablished:
		fmt.Fprintf(w, "Warning: %v.\n", err)
	case err != nil:
		return ConfigError{err}
	default:
		fmt.Fprintln(w, "Self-test passed: a message delivered twice was stored only once.")
	}
	return nil
}

// printSecret prints a pair's secret, unless the admin has no use for it. It
// must come last, so that scripts can extract the secret.
func printSecret(w io.Writer, setup *dovecot.Setup, isDriver bool) {
	if setup.DoveadmPort == 0 {
		return
	}

	if setup.HasSiteSecret {
		fmt.Fprintln(w, "The secret is your existing doveadm_password.")
	} else if !isDriver {
		fmt.Fprintf(w, "Paste this secret when \"mailraft dovecot setup --peer\" asks for it on the other server:\n\n%s\n", setup.Secret)
	}
}

// enrollReplicationClient obtains a client certificate for the replication
// service from the first member in o.Sync.Members, which must not be empty. It
// keeps an existing certificate that's still valid. The service handles
// renewals itself.
func (o SetupOptions) enrollReplicationClient(ctx context.Context) error {
	dir := system.Path(o.Sync.IdentityDir)
	// DialAPI only loads and checks the certificate. It doesn't connect.
	if _, err := boundary.DialAPI(dir); err == nil {
		fmt.Fprintf(o.Out, "Keeping the existing certificate in %s. "+
			"To get a new one, delete that directory and rerun this command.\n", dir)
		return nil
	}

	host, _ := os.Hostname()
	name := replicationClientPrefix + host
	token, err := o.ReadToken()
	if err == nil {
		err = boundary.Enroll(ctx, dir, name, o.Sync.Members[0], token)
	}
	if err != nil {
		return fmt.Errorf("cannot get a certificate: %w; Dovecot is unchanged; "+
			`run "mailraft boundary token --role mailbox" on a member, `+
			"then rerun this command; if this host was set up before, first run: mailraft boundary client remove %s", err, name)
	}

	fmt.Fprintf(o.Out, "Saved the replication service's certificate in %s.\n", dir)
	return nil
}

// logInToPeer checks secret by connecting to the other server's SSH link. peer
// is that server's doveadm address. It retries refused connections for a few
// seconds, in case the service there has only just started.
func logInToPeer(ctx context.Context, peer, secret string) error {
	const attempts = 5
	for attempt := 1; ; attempt++ {
		c, err := sshlink.Config{Secret: secret}.Dial(ctx, peer)
		if err == nil {
			return c.Close()
		}
		if !errors.Is(err, syscall.ECONNREFUSED) || attempt == attempts {
			return err
		}
		time.Sleep(time.Second)
	}
}
