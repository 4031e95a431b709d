package dovecot

import (
	"cmp"
	"context"
	"embed"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"text/template"

	"mailraft/internal/mail"
)

// This file works out what "mailraft dovecot setup" must add to the configuration of Dovecot: ports for
// delivery and synchronization, a folder that keeps deleted mail for some days, and a Sieve script that
// drops a message which the mailbox already has. The last two keep mail that is sent again after a
// failover from appearing twice, or from coming back after the user has deleted it.
//
// The additions go into files of our own, and the administrator's settings are kept.

//go:embed files
var templates embed.FS

// includeLine is all that Setup adds to a file of the administrator. It must be the last line, because
// our settings extend lists such as mail_plugins.
const includeLine = "!include_try mailraft/mailraft.conf # keep this line last; after other changes, run: mailraft dovecot setup\n"

// Options are the choices of the administrator. Setup remembers them for its next run.
type Options struct {
	LMTPPort        int    `json:"lmtp_port"`
	DoveadmPort     int    `json:"doveadm_port,omitempty"` // 0 opens no port
	Listen          string `json:"listen,omitempty"`       // address of both ports; empty: Dovecot's setting "listen"
	KeepDeletedDays int    `json:"keep_deleted_days"`
}

// Setup adds the settings that a failover needs to the Dovecot of this host.
type Setup struct {
	Options
	Version string // "2.3" or "2.4"
	Config  string // main configuration file
	Dir     string // directory of our files
	// Secret is the doveadm password that both servers of a pair share, or "". It is the administrator's
	// doveadm_password if HasOwnSecret is set, and cannot be changed then.
	Secret       string
	HasOwnSecret bool

	isFirstRun bool
	ownText    string   // the administrator's text of Config, without includeLine
	own        settings // the administrator's settings, as they are without our files
	current    settings // with the files of an earlier setup
}

// NewSetup reads the settings of Dovecot, and the options of an earlier setup.
func (s Server) NewSetup(ctx context.Context) (*Setup, error) {
	version, config, err := s.findInstallation(ctx)
	if err != nil {
		return nil, err
	}
	if config, err = filepath.Abs(config); err != nil {
		return nil, err
	}
	setup := &Setup{Version: version, Config: config, Dir: filepath.Join(filepath.Dir(config), "mailraft")}
	setup.Options = Options{LMTPPort: 24, KeepDeletedDays: 7}
	options, err := os.ReadFile(filepath.Join(setup.Dir, "options.json"))
	setup.isFirstRun = errors.Is(err, fs.ErrNotExist)
	if !setup.isFirstRun {
		if err := cmp.Or(err, json.Unmarshal(options, &setup.Options)); err != nil {
			return nil, fmt.Errorf("read the options of the last setup in %s: %w", setup.Dir, err)
		}
	}
	if setup.current, err = readSettings(ctx, config); err != nil {
		return nil, err
	}
	if err := setup.readOwnSettings(ctx); err != nil {
		return nil, fmt.Errorf("read your settings of Dovecot: %w", err)
	}
	secret, _ := os.ReadFile(filepath.Join(setup.Dir, "secret.conf")) // a single server has none
	setup.Secret = parseSettings(string(secret)).get("doveadm", "doveadm_password")
	if own := setup.own.get("doveadm", "doveadm_password"); own != "" {
		setup.Secret, setup.HasOwnSecret = own, true
	}
	return setup, nil
}

// readOwnSettings reads the settings without includeLine. The temporary file is beside the main one,
// because includes are relative.
func (s *Setup) readOwnSettings(ctx context.Context) error {
	text, err := os.ReadFile(s.Config)
	if err != nil {
		return err
	}
	s.ownText = strings.TrimSuffix(strings.ReplaceAll(string(text), includeLine, ""), "\n") + "\n"
	f, err := os.CreateTemp(filepath.Dir(s.Config), ".mailraft")
	if err != nil {
		return err
	}
	defer os.Remove(f.Name())
	_, err = f.WriteString(s.ownText)
	if err := errors.Join(err, f.Close()); err != nil {
		return err
	}
	s.own, err = readSettings(ctx, f.Name())
	return err
}

// additions are the values for the templates: what the administrator's settings lack.
type additions struct {
	*Setup
	Doveadm, ProgramDir        string
	Namespace, Folder          string // the namespace with INBOX, and the full name of the folder for deleted mail
	EnableLMTP, SetAutoexpunge bool
	Listeners                  []listener
	Readers                    []reader
	notes                      []string

	// Dovecot 2.4 can add to a list by itself, so only 2.3 needs these.
	LoadSieve                                  bool
	SieveBefore, SievePlugins, SieveExtensions string
	QuotaRules                                 []string
}

type listener struct {
	Service string
	Port    int
}

// reader is a protocol by which users delete mail. Other protocols must not load lazy_expunge,
// because each synchronization of a deletion would keep another copy.
type reader struct {
	Protocol              string
	LoadPlugin, SetFolder bool
}

// Plan returns the changes that the options need. It changes nothing.
func (s *Setup) Plan(ctx context.Context) (*Plan, error) {
	a := &additions{Setup: s}
	if err := errors.Join(a.findPrograms(ctx), a.addListeners(), a.addExpunged()); err != nil {
		return nil, err
	}
	a.addSieve()
	options, _ := json.Marshal(s.Options) // numbers and strings cannot fail
	// If Dovecot begins to empty the folder for deleted mail only now, a user may have a folder of that name.
	p := &Plan{Notes: a.notes, setup: s, folder: a.Folder, startsExpunging: s.isFirstRun && a.SetAutoexpunge}
	p.addFile(filepath.Join(s.Dir, "options.json"), string(options)+"\n", 0o644)
	p.addFile(filepath.Join(s.Dir, "mailraft.conf"), a.render(s.Version+".conf"), 0o644)
	p.addFile(filepath.Join(s.Dir, "mailraft.sieve"), a.render("mailraft.sieve"), 0o644)
	p.addFile(filepath.Join(a.ProgramDir, "mailraft-has-message"), a.render("mailraft-has-message"), 0o755)
	secret := ""
	if s.Secret != "" && !s.HasOwnSecret {
		secret = "doveadm_password = " + strconv.Quote(s.Secret) + "\n"
	}
	p.addFile(filepath.Join(s.Dir, "secret.conf"), secret, 0o600)
	p.addFile(s.Config, s.ownText+includeLine, 0o644) // last, so that Dovecot never includes half of the files
	return p, nil
}

func (a *additions) render(name string) string {
	var text strings.Builder
	functions := template.FuncMap{"quote": strconv.Quote}
	t := template.Must(template.New(name).Funcs(functions).ParseFS(templates, "files/"+name))
	if err := t.Execute(&text, a); err != nil {
		panic(err) // the embedded template is wrong
	}
	return text.String()
}

func (a *additions) findPrograms(ctx context.Context) error {
	dir, err := readDirectory(ctx, a.Config, "libexec_dir")
	if err != nil {
		return err
	}
	_, noLMTP := os.Stat(filepath.Join(dir, "lmtp"))
	_, noSieve := exec.LookPath("sievec")
	if err := cmp.Or(noLMTP, noSieve); err != nil {
		return fmt.Errorf("LMTP or Sieve is not installed: %w; on Debian, run: apt install dovecot-lmtpd dovecot-sieve", err)
	}
	a.Doveadm, err = exec.LookPath("doveadm")
	return err
}

func (a *additions) addListeners() error {
	a.EnableLMTP = !hasWord(a.own.get("", "protocols"), "lmtp")
	for _, l := range []listener{{Service: "lmtp", Port: a.LMTPPort}, {Service: "doveadm", Port: a.DoveadmPort}} {
		if l.Port == 0 {
			continue
		}
		ports := "service " + l.Service + "/inet_listener*/port"
		port := strconv.Itoa(l.Port)
		if _, exists := a.own.findWith(ports, port); exists {
			a.addNote("Your %s listener on port %d is kept. Check that it does not listen on loopback only.", l.Service, l.Port)
			continue
		}
		if _, isOpen := a.current.findWith(ports, port); !isOpen {
			if err := checkPortFree(a.Listen, port); err != nil {
				return fmt.Errorf("%w; choose another port with --%s-port", err, l.Service)
			}
		}
		a.Listeners = append(a.Listeners, l)
	}
	return nil
}

// addExpunged adds the folder for deleted mail. The plugin lazy_expunge moves mail there, autoexpunge
// removes it after some days, and it does not count for the quota.
func (a *additions) addExpunged() error {
	section := "namespace inbox"
	if inbox, exists := a.own.findWith("namespace*/inbox", "yes"); exists {
		section = inbox.sections[0]
	}
	a.Namespace = strings.TrimPrefix(section, "namespace ")
	if a.Namespace == "" {
		return errors.New(`the namespace with INBOX has no name, so mailraft cannot add a folder to it; ` +
			`change its first line to "namespace inbox {"`)
	}
	a.Folder = a.own.get("imap", section+"/prefix") + mail.ExpungedFolder
	autoexpunge := a.own.get("imap", section+"/mailbox "+mail.ExpungedFolder+"/autoexpunge")
	a.SetAutoexpunge = autoexpunge == "" || autoexpunge == "0"
	if !a.SetAutoexpunge {
		a.addNote("Your autoexpunge = %s for %s is kept. It should be longer than twice safety-net-hold-time.", autoexpunge, a.Folder)
	}
	for _, protocol := range []string{"imap", "pop3"} {
		folder := cmp.Or(a.own.get(protocol, "plugin/lazy_expunge"), a.own.get(protocol, "lazy_expunge_mailbox"))
		if folder != "" && folder != a.Folder {
			a.addNote("Your lazy_expunge folder %s is kept for %s. Deleted mail stays deleted only if it is a personal folder.", folder, protocol)
		}
		isLoaded := hasWord(a.own.get(protocol, "mail_plugins"), "lazy_expunge")
		a.Readers = append(a.Readers, reader{Protocol: protocol, LoadPlugin: !isLoaded, SetFolder: folder == ""})
	}
	for _, root := range append(a.own.find("plugin/quota"), a.own.find("plugin/quota[0-9]")...) {
		// The first rule is the limit, often from the userdb, so ours needs a further name.
		a.QuotaRules = append(a.QuotaRules, a.own.findUnused(root.name+"_rule"))
	}
	return nil
}

// addSieve adds the script that checks for duplicates before the rules of the user run.
func (a *additions) addSieve() {
	a.ProgramDir = cmp.Or(a.own.get("lmtp", "plugin/sieve_execute_bin_dir"), a.own.get("lmtp", "sieve_execute_bin_dir"), a.Dir)
	a.LoadSieve = !hasWord(a.own.get("lmtp", "mail_plugins"), "sieve")
	a.SievePlugins = addWord(a.own.get("lmtp", "plugin/sieve_plugins"), "sieve_extprograms")
	a.SieveExtensions = a.own.get("lmtp", "plugin/sieve_global_extensions")
	if !strings.Contains(a.SieveExtensions+a.own.get("lmtp", "plugin/sieve_extensions"), "vnd.dovecot.execute") {
		a.SieveExtensions = addWord(a.SieveExtensions, "+vnd.dovecot.execute")
	}
	a.SieveBefore = "sieve_before"
	if own := a.own.get("lmtp", "plugin/sieve_before"); own != "" {
		a.SieveBefore = a.own.findUnused("sieve_before")
		a.addNote("Your sieve_before = %s is kept, and runs before the check for duplicates. Mail that it files can be stored twice. "+
			"To avoid this, number your scripts from sieve_before2, and run this command again.", own)
	}
}

func (a *additions) addNote(format string, args ...any) {
	a.notes = append(a.notes, fmt.Sprintf(format, args...))
}
