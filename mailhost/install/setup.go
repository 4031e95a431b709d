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

	"mailraft/internal/mail"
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

// An administrator should not have to edit Dovecot's settings by hand, or to know in which order the two servers of a pair
// get their secret, their ports and their service. This file has the steps of "mailraft dovecot setup".

// syncClientPrefix and the name of its host are the name of the synchronization in the boundary.
const syncClientPrefix = "dovecot@"

// secretMin is the least length of a pair's secret. Each client of the link can test guesses offline, against its public key.
const secretMin = 16

var errStoppedPostfix = errors.New("redirects and vacation replies would never be sent: Dovecot uses Postfix's sendmail, but Postfix " +
	"is not running; start Postfix or set submission_host in Dovecot; " +
	"to run Postfix without network listeners: " + postfix.FreePortsCommand)

// These are the values of --confirm.
const (
	consentExpunged = "Expunged" // Dovecot may delete old mail in that folder, although users have it already
	consentPublic   = "public"   // a pair does not copy public folders
)

// SetupOptions are what SetUpDovecot needs from the command line.
type SetupOptions struct {
	Dovecot  doveadm.Server
	Sync     *hostconfig.Sync // makes this server the driver of a pair; nil keeps its role
	Consents []string         // consentExpunged, consentPublic, or both
	Secret   string           // of the pair; if it is empty, the setup keeps the present one, creates one, or asks for it
	IsDryRun bool
	Out      io.Writer

	// Edit applies the administrator's choices to the options of the last setup.
	Edit func(*dovecot.Options)
	// ReadSecret asks the administrator for a line that must not be shown.
	ReadSecret func(prompt string) (string, error)
	// ReadToken returns a token of the role mailbox for Sync.
	ReadToken func() (string, error)
}

// SetUpDovecot prepares a Dovecot for failovers, without touching Postfix, HAProxy or a member. In a pair, it starts the service.
func SetUpDovecot(ctx context.Context, o SetupOptions) error {
	if !o.IsDryRun {
		if err := dovecot.ExcludeOldSettings(ctx, o.Dovecot); err != nil {
			return err
		}
	}

	setup, err := dovecot.NewSetup(ctx, o.Dovecot)
	if err != nil {
		return err
	}
	wasPaired := setup.DoveadmPort != 0
	if err := o.apply(ctx, setup); err != nil || o.IsDryRun {
		return err
	}

	isPaired, isUsual := setup.DoveadmPort != 0, o.Dovecot.Config == ""
	switch hasUnit := isUsual && program.HasUnit(hostconfig.Service); {
	case isPaired && hasUnit:
		err = errors.Join(controlService(ctx, "enable"), controlService(ctx, "restart"))
		fmt.Fprintf(o.Out, "The %s service connects the two servers. To follow its log: journalctl -fu %[1]s\n", hostconfig.Service)
	case isPaired:
		command := "mailraft host serve"
		if !isUsual {
			command = mail.ShellCommand(command, "--dovecot-config", setup.Config)
		}
		fmt.Fprintf(o.Out, "Keep this command running as root:\n\n  %s\n\n", command)
	case wasPaired && hasUnit:
		err = errors.Join(hostconfig.WriteSync(o.Dovecot, nil), controlService(ctx, "disable"), controlService(ctx, "stop"))
	}

	driven, unread := hostconfig.ReadSync(o.Dovecot)
	printPorts(o.Out, setup, driven != nil)
	return errors.Join(err, unread)
}

func controlService(ctx context.Context, verb string) error {
	_, err := program.Run(ctx, "", "systemctl", verb, hostconfig.Service)
	return err
}

// apply adds our settings to a Dovecot, reloads it, and rehearses a delivery. The driver also gets its certificate. If the reload
// or the rehearsal fails, apply restores the settings.
func (o SetupOptions) apply(ctx context.Context, setup *dovecot.Setup) error {
	plan, err := o.plan(ctx, setup)
	if err != nil {
		return err
	}

	printFileChanges(o.Out, setup, plan)
	printNotes(o.Out, plan)
	if o.IsDryRun {
		fmt.Fprintln(o.Out, "dry run: no changes made")
		return nil
	}

	if o.Sync != nil { // before a port is open, because the boundary would take an empty server for a healthy one
		if err := o.enrollSync(ctx); err != nil {
			return err
		}
	}
	if err := plan.Apply(ctx); err != nil {
		return ConfigError{err}
	}

	err = reloadDovecot(ctx, o.Out, setup)
	if err == nil {
		err = rehearse(ctx, o.Out, setup)
	}
	if err == nil && o.Sync != nil {
		err = hostconfig.WriteSync(o.Dovecot, o.Sync)
	}
	if err != nil {
		return plan.RollBack(ctx, err)
	}
	return nil
}

// plan applies the options to a setup, and returns the changes of Dovecot's files, or all failed checks. It changes nothing.
func (o SetupOptions) plan(ctx context.Context, setup *dovecot.Setup) (*dovecot.Plan, error) {
	o.Edit(&setup.Options)
	setup.SkipsPublic = setup.SkipsPublic || slices.Contains(o.Consents, consentPublic)
	if o.Sync != nil {
		_, port, _ := net.SplitHostPort(o.Sync.Peer)
		peerPort, _ := strconv.Atoi(port) // chooseSecret refuses a wrong address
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

// checkSecret returns an error if the site's own doveadm_password cannot be the secret of the pair.
func (o SetupOptions) checkSecret(setup *dovecot.Setup) error {
	switch {
	case setup.DoveadmPort == 0:
	case o.Secret != "" && o.Secret != setup.Secret:
		return errors.New("doveadm_password differs from the other server's; set the same password on both servers")
	case len(setup.Secret) < secretMin:
		return fmt.Errorf("doveadm_password is shorter than %d characters, but grants root access to both servers in a pair; "+
			`remove it, or generate one with "openssl rand -hex 16" and set it on both servers`, secretMin)
	}
	return nil
}

// checkSendmail returns an error if the mail of Dovecot's rules would never leave.
func (o SetupOptions) checkSendmail(ctx context.Context, setup *dovecot.Setup) error {
	if !postfix.SwallowsMail(ctx, setup.Sendmail(ctx)) {
		return nil
	}
	if o.Dovecot.Config != "" { // it may have its own Postfix
		fmt.Fprintln(o.Out, "Warning:", errStoppedPostfix)
		return nil
	}
	return errStoppedPostfix
}

// checkFolders returns an error for each kind of folder that needs a consent. plan is nil if other checks have failed.
func (o SetupOptions) checkFolders(ctx context.Context, setup *dovecot.Setup, plan *dovecot.Plan) (failures error) {
	if err := setup.CheckPublicFolders(); err != nil {
		failures = fmt.Errorf("%w; to continue anyway, add --confirm %s", err, o.extendConsent(consentPublic))
		o.Consents = append(slices.Clone(o.Consents), consentPublic) // so that the last failure names all consents
	}

	if plan == nil || slices.Contains(o.Consents, consentExpunged) {
		return failures
	}
	if err := plan.CheckExpungedUnused(ctx); err != nil {
		err = fmt.Errorf("%w; rename the folder, or add --confirm %s if it only holds deleted mail", err, o.extendConsent(consentExpunged))
		return errors.Join(failures, err)
	}
	return failures
}

// extendConsent returns the value of --confirm that adds a consent to the given ones.
func (o SetupOptions) extendConsent(consent string) string {
	return strings.Join(append(slices.Clone(o.Consents), consent), ",")
}

// chooseSecret sets the password with which the two servers log in to each other's doveadm port. The server that is set
// up first, without --peer, creates the secret. With --peer, the user is asked for it, unless the peer accepts the present one.
func (o SetupOptions) chooseSecret(ctx context.Context, setup *dovecot.Setup) error {
	if o.Secret != "" {
		if !setup.HasOwnSecret {
			setup.Secret = o.Secret
		}
		return nil
	}

	// This server comes first, or the command must not ask.
	if o.Sync == nil || o.IsDryRun {
		needsSecret := setup.DoveadmPort != 0 || o.Sync != nil
		if needsSecret && setup.Secret == "" {
			setup.Secret = rand.Text()
		}
		return nil
	}

	// Ask only if the peer does not accept the present secret.
	peer := o.Sync.Peer
	err := sshlink.ErrSecret
	if setup.Secret != "" {
		err = logInToPeer(ctx, peer, setup.Secret)
	}
	if errors.Is(err, sshlink.ErrSecret) && !setup.HasOwnSecret {
		if setup.Secret, err = o.ReadSecret("Secret for " + peer + ": "); err != nil {
			return fmt.Errorf("cannot read secret: %w", err)
		}
		setup.Secret = strings.TrimSpace(setup.Secret)
		err = logInToPeer(ctx, peer, setup.Secret)
	}

	switch {
	case errors.Is(err, sshlink.ErrSecret) && setup.HasOwnSecret:
		return fmt.Errorf("%s rejected this server's doveadm_password; set the same password on both servers", peer)
	case err != nil:
		return fmt.Errorf("cannot log in to %s: %w; to open the port and print the secret, run this on that server: "+
			"mailraft dovecot setup --doveadm-port PORT", peer, err)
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

// rehearse returns an error if a failover would not work with the new settings. If nothing can be tried, it only says so.
func rehearse(ctx context.Context, w io.Writer, setup *dovecot.Setup) error {
	err := selftest.Run(ctx, setup.Server())
	switch {
	case errors.Is(err, selftest.ErrSkipped):
		fmt.Fprintf(w, "Note: %v.\n", err)
	case err != nil:
		return ConfigError{err}
	default:
		fmt.Fprintln(w, "Self-test passed: a message delivered twice was stored only once.")
	}
	return nil
}

// printPorts says which hosts may reach the new ports. The secret comes last, so that a script can take it.
func printPorts(w io.Writer, setup *dovecot.Setup, isDriver bool) {
	fmt.Fprintf(w, "Restrict port %d to cluster members: LMTP has no authentication.\n", setup.LMTPPort)
	if setup.DoveadmPort == 0 {
		return
	}
	fmt.Fprintf(w, "Restrict ports %d and %d to the other mailbox server: the secret grants full access to this host. "+
		"Replication traffic is encrypted, but LMTP is not.\n",
		setup.DoveadmPort, setup.DoveadmPort+1)

	if setup.HasOwnSecret {
		fmt.Fprintln(w, "The secret is your existing doveadm_password.")
	} else if !isDriver {
		fmt.Fprintf(w, "Paste this secret when \"mailraft dovecot setup --peer\" asks for it on the other server:\n\n%s\n", setup.Secret)
	}
}

// enrollSync gets a certificate unless the service has one. The service renews it.
func (o SetupOptions) enrollSync(ctx context.Context) error {
	dir := system.Path(o.Sync.IdentityDir)
	if _, err := boundary.DialAPI(dir); err == nil {
		fmt.Fprintf(o.Out, "Keeping the existing certificate in %s. "+
			"To get a new one, delete that directory and rerun this command.\n", dir)
		return nil
	}

	host, _ := os.Hostname()
	name := syncClientPrefix + host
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

// logInToPeer tries a secret at the server with a doveadm port. It allows a few seconds for a service that was just started there.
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
