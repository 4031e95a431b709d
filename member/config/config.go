// Package config reads a member's TOML configuration file, applies defaults and
// validates it.
//
// The file only holds settings that can differ between members. Cluster-wide
// settings are replicated instead; see package fsm/params.
//
// [Load] returns a validated [Config], and [Config.Check] verifies the files
// that it refers to. [Draft] edits an incomplete configuration while preserving
// its comments.
package config

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"time"

	"mailraft/internal/mail"
	"mailraft/smtpd/ingress"

	"github.com/BurntSushi/toml"
	"github.com/hashicorp/go-hclog"
)

// The configuration file path and systemd unit name used by the installation packages.
const (
	DefaultPath = "/etc/mailraft/mailraft.toml"
	ServiceName = "mailraft"
)

// Config is a member's configuration file. For the replicated settings, see
// "mailraft config show".
type Config struct {
	Name     string `toml:"name"`     // member name; a single word
	Site     string `toml:"site"`     // data center or rack; optional
	Hostname string `toml:"hostname"` // used in SMTP and message headers; defaults to the system hostname
	Dir      string `toml:"dir"`      // absolute path of the data directory
	Socket   string `toml:"socket"`   // Unix socket for the CLI; defaults to DIR/mailraft.sock
	LogLevel string `toml:"log-level"`
	LogJSON  bool   `toml:"log-json"`
	// AlertCommand is a shell command that receives cluster health alerts. It's
	// deliberately not a replicated parameter, which would let any cluster
	// administrator run programs on every host.
	AlertCommand string `toml:"alert-command"`
	// SettingsFile is the absolute path of a file that declares routes and
	// parameters; optional. See package member/settingsfile.
	SettingsFile string `toml:"settings-file"`

	SMTP     ingress.Config `toml:"smtp"`
	Deliver  Deliver        `toml:"deliver"`
	Cluster  Cluster        `toml:"cluster"`
	HTTP     HTTP           `toml:"http"`
	Disk     Disk           `toml:"disk"`
	Pressure Pressure       `toml:"pressure"`
	Log      Log            `toml:"log"`
	Content  Content        `toml:"content"`

	Text       string `toml:"-"` // raw contents of the file
	IsFallback bool   `toml:"-"` // the file is invalid, so this is the last known good version
	HasMoved   bool   `toml:"-"` // the file now has other cluster addresses for this member; see WithCurrentMembers
	IsOutdated bool   `toml:"-"` // the file is now invalid, so the formation settings may be old; see WithCurrentMembers

	file string // path it was loaded from; empty in tests
}

// Cluster configures the cluster port, which carries traffic between members.
type Cluster struct {
	Listen    string `toml:"listen"`
	Advertise string `toml:"advertise"` // address that other members connect to; defaults to Listen
	// Peers lists fallback addresses to try when a member can't be reached at
	// its last known address. It's only needed if all members change addresses
	// at the same time.
	Peers []string `toml:"peers"`

	// The remaining settings let the cluster form itself; see formation.go.

	Members         Members `toml:"members"`
	JoinSecretFile  string  `toml:"join-secret-file"` // holds the secret that the expected members share
	Name            string  `toml:"name"`             // the cluster's name; default "mailraft"
	Witness         string  `toml:"witness"`          // the expected member that joins as a witness, if any
	ForbidFormation bool    `toml:"forbid-formation"` // hosts may only join an existing cluster
}

// HTTP configures the listener for health checks and metrics.
type HTTP struct {
	Listen string   `toml:"listen"`
	Names  []string `toml:"names"` // hostnames to serve /metrics on, in addition to Config.Hostname and IP addresses
	Pprof  bool     `toml:"pprof"` // serve profiles under /debug/pprof/, without authentication
}

// Disk configures the free disk space thresholds. As space runs out, we first
// defer mail from the heaviest clients (see LowSpaceThreshold). Then we pause
// resubmission, and finally we reject all new mail.
type Disk struct {
	MinSpace    string `toml:"space-min"`    // new mail is rejected below this; default 1GiB
	SpaceMedium string `toml:"space-medium"` // manual resubmission pauses below this; default twice space-min
	MinBytes    int64  `toml:"-"`            // parsed from MinSpace
	MediumBytes int64  `toml:"-"`            // parsed from SpaceMedium
}

// Pressure configures the back pressure thresholds for memory use and queue
// length. Resubmission pauses at the medium level, and new mail is rejected at
// the high level. The disk space thresholds are in Disk.
type Pressure struct {
	MaxMemory    string `toml:"memory-max"`    // process memory limit; defaults to the cgroup limit or total RAM
	MemoryMedium int    `toml:"memory-medium"` // live heap as a percentage of memory-max; default 50
	MemoryHigh   int    `toml:"memory-high"`   // default 75
	QueueMedium  int64  `toml:"queue-medium"`  // queued messages in the whole cluster; default 100,000
	QueueHigh    int64  `toml:"queue-high"`    // default 1,000,000
	MemoryBytes  int64  `toml:"-"`             // parsed from MaxMemory; 0 if unknown or unlimited
}

// Log configures how much of the Raft log is retained for members that are
// down. A member that falls further behind is sent a snapshot instead.
type Log struct {
	MaxSize  string `toml:"size-max"` // default 1GiB; a larger log slows down startup
	MaxBytes int64  `toml:"-"`        // parsed from MaxSize

	// Tests set these to trigger snapshots sooner. Zero selects the default
	// from package cluster.
	MaxEntries       uint64        `toml:"-"` // entries kept after a snapshot
	SnapshotEntries  uint64        `toml:"-"` // entries between snapshots
	SnapshotInterval time.Duration `toml:"-"` // how often to check whether a snapshot is due

	// EraseInterval is how often expired mail is erased from the files on disk.
	// It defaults to 6 hours, and only tests change it.
	EraseInterval time.Duration `toml:"-"`
}

// Content limits the background tasks that fetch missing message content
// (refill) and check it for corruption (scrub). Rates are in bytes per second.
type Content struct {
	RefillRate    string `toml:"refill-rate"`    // default 200MiB; undelivered messages are exempt
	ScrubRate     string `toml:"scrub-rate"`     // default 8MiB; 0 disables periodic scrubs
	ScrubInterval string `toml:"scrub-interval"` // delay between the end of one scrub and the next; default 1d

	// Parsed from the fields above by Config.Complete.
	RefillBytes int64         `toml:"-"`
	ScrubBytes  int64         `toml:"-"`
	ScrubDelay  time.Duration `toml:"-"`
}

// Load reads and validates the configuration file at path, and applies
// defaults. Validation errors identify the offending line or key.
func Load(path string) (Config, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return Config{}, fmt.Errorf("read configuration: %w", err)
	}
	return Parse(path, string(text))
}

// Parse is like Load, but takes the file's contents as text instead of reading
// them from path.
func Parse(path, text string) (Config, error) {
	c := Config{file: path, Text: text}
	// ingress.Parse decodes the TOML, rejects unknown keys and calls c.Complete.
	err := ingress.Parse(path, text, &c)
	return c, err
}

// File returns the absolute path that c was loaded from, or "" if it's unknown.
func (c *Config) File() string {
	if c.file == "" {
		return ""
	}
	path, _ := filepath.Abs(c.file) // empty if the working directory is gone
	return path
}

// LoadChanged rereads the file that c was loaded from and reports whether its
// settings differ from c's. changed is also true if the file fails to load, or
// if c.IsFallback is set, since next.IsFallback never is. next.Text is copied
// from c, so that changes to comments and formatting don't count.
func (c *Config) LoadChanged() (next Config, changed bool, err error) {
	if c.file == "" {
		return *c, false, nil
	}
	next, err = Load(c.file)
	next.Text = c.Text
	return next, err != nil || !reflect.DeepEqual(&next, c), err
}

// ExtractDir returns the dir setting from a configuration file's text, even if
// other lines are invalid. It does this by parsing each line separately, up to
// the first [table] header. It returns "" unless exactly one of those lines
// sets dir.
func ExtractDir(text string) (dir string) {
	for line := range strings.Lines(text) {
		var top struct {
			Dir string `toml:"dir"`
		}
		if strings.HasPrefix(strings.TrimSpace(line), "[") {
			break
		}
		if _, err := toml.Decode(line, &top); err != nil || top.Dir == "" {
			continue
		}
		if dir != "" {
			return ""
		}
		dir = top.Dir
	}
	return dir
}

// Check verifies that the files the configuration refers to are usable, and
// returns the first error.
//
// The member can run without them, but with reduced functionality. Missing SMTP
// files keep listeners closed, a missing password leaves mail queued for the
// server that requires it, and so does a missing DKIM key or webhook secret.
func (c *Config) Check() error {
	if err := c.SMTP.Check(); err != nil {
		return err
	}
	if err := c.Deliver.Check(); err != nil {
		return err
	}
	if _, err := c.Cluster.JoinSecret(); err != nil && c.Cluster.FormsItself() {
		return err
	}
	return nil
}

// Warnings describes likely mistakes that don't prevent the member from running.
func (c *Config) Warnings() (list []string) {
	if name := cmp.Or(c.Deliver.HELOName, c.Hostname); !strings.Contains(name, ".") {
		list = append(list, fmt.Sprintf("HELO name %q is not fully qualified, so other servers will reject mail from this host; "+
			"set hostname or deliver.helo-name to a name such as mx1.example.org", name))
	}
	if len(c.Deliver.DKIM) > 0 && c.hostSigningDomain() == "" {
		list = append(list, fmt.Sprintf("deliver.dkim: no key covers the hostname %s, so bounces and alerts are only signed "+
			"if they go through a smart host with alert-sender", c.Hostname))
	}
	if _, err := os.Stat(c.SMTP.Auth.Dovecot); c.SMTP.Auth.Dovecot != "" && err != nil {
		list = append(list, fmt.Sprintf("smtp.auth.dovecot: users cannot log in: %v; check the path and start Dovecot", err))
	}
	if err := cmp.Or(c.CheckAddresses(), c.Deliver.CheckSources()); err != nil {
		list = append(list, err.Error())
	}
	return list
}

// Complete applies defaults and validates every setting. The error identifies
// the first invalid key, or is ErrNoMember if the host hasn't been set up yet.
// Load and Parse already call Complete, so don't call it again on their result.
func (c *Config) Complete() error {
	if err := c.expandVariables(); err != nil {
		return err
	}
	for _, text := range []*string{&c.Name, &c.Hostname, &c.Cluster.Listen, &c.Cluster.Advertise, &c.Cluster.Witness} {
		*text = strings.TrimSpace(*text)
	}
	if err := c.completeFormation(); err != nil {
		return err
	}
	if c.Name == "" && c.Cluster.Listen == "" {
		return ErrNoMember
	}
	if c.Name == "" || !mail.IsSafeName(c.Name) {
		return fmt.Errorf("name: %q: must be a single word of letters, digits, dots, hyphens and underscores", c.Name)
	}
	if !mail.IsSafeName(c.Site) {
		return fmt.Errorf("site: %q: must be a single word of letters, digits, dots, hyphens and underscores", c.Site)
	}
	if !filepath.IsAbs(c.Dir) {
		return fmt.Errorf(`dir: %q is not an absolute path; specify the data directory, such as dir = "/var/lib/mailraft"`, c.Dir)
	}
	if c.SettingsFile != "" && !filepath.IsAbs(c.SettingsFile) {
		return fmt.Errorf("settings-file: %q is not an absolute path", c.SettingsFile)
	}

	if c.Hostname == "" {
		h, err := os.Hostname()
		if err != nil {
			return fmt.Errorf("hostname: not set, and the system hostname is unavailable: %w", err)
		}
		c.Hostname = h
	}
	c.Hostname = strings.TrimSuffix(c.Hostname, ".") // SMTP doesn't allow a trailing dot
	c.Socket = c.SocketPath()
	c.LogLevel = cmp.Or(c.LogLevel, "info")
	if hclog.LevelFromString(c.LogLevel) == hclog.NoLevel {
		return fmt.Errorf("log-level: %q: must be trace, debug, info, warn, error or off", c.LogLevel)
	}

	c.HTTP.Listen = cmp.Or(c.HTTP.Listen, "127.0.0.1:8125")
	for _, a := range []struct{ key, addr string }{
		{"http.listen", c.HTTP.Listen}, {"cluster.listen", c.Cluster.Listen},
	} {
		if _, _, err := net.SplitHostPort(a.addr); err != nil {
			return fmt.Errorf("%s: %q: must be host:port", a.key, a.addr)
		}
	}

	c.Cluster.Advertise = cmp.Or(c.Cluster.Advertise, c.Cluster.Listen)
	host, port, err := net.SplitHostPort(c.Cluster.Advertise)
	isAnyHost := host == "" || net.ParseIP(host).IsUnspecified()
	if err != nil || isAnyHost || port == "0" {
		return fmt.Errorf("cluster.advertise: %q: must be an address that the other members can reach", c.Cluster.Advertise)
	}

	if err := c.SMTP.Complete(); err != nil {
		return fmt.Errorf("smtp.%w", err)
	}
	if err := c.Deliver.complete(); err != nil {
		return err
	}
	return c.parseQuantities()
}

// parseQuantities parses and validates the size and duration settings.
func (c *Config) parseQuantities() error {
	err := cmp.Or(
		parseSize("disk.space-min", &c.Disk.MinSpace, "1GiB", &c.Disk.MinBytes),
		parseSize("log.size-max", &c.Log.MaxSize, "1GiB", &c.Log.MaxBytes),
		parseSize("content.refill-rate", &c.Content.RefillRate, "200MiB", &c.Content.RefillBytes),
		parseSize("content.scrub-rate", &c.Content.ScrubRate, "8MiB", &c.Content.ScrubBytes),
	)
	if err != nil {
		return err
	}

	c.Log.EraseInterval = cmp.Or(c.Log.EraseInterval, 6*time.Hour)
	if c.Content.RefillBytes < 1 || c.Log.MaxBytes < 1 {
		return errors.New("content.refill-rate and log.size-max: must be greater than 0")
	}

	if err := c.parseThresholds(); err != nil {
		return err
	}

	c.Content.ScrubInterval = cmp.Or(c.Content.ScrubInterval, "1d")
	d, err := mail.ParseTypedDuration(c.Content.ScrubInterval)
	if err == nil && d == 0 {
		err = errors.New("must be greater than 0")
	}
	if err != nil {
		return fmt.Errorf("content.scrub-interval: %w", err)
	}
	c.Content.ScrubDelay = d
	return nil
}

// parseSize parses *text into *size, first setting *text to defaultText if it's
// empty. key is used in the error message.
func parseSize(key string, text *string, defaultText string, size *int64) (err error) {
	*text = cmp.Or(*text, defaultText)
	if *size, err = mail.ParseSize(*text); err != nil {
		return fmt.Errorf("%s: %w", key, err)
	}
	return nil
}

// parseThresholds parses and validates the back pressure thresholds.
func (c *Config) parseThresholds() error {
	p := &c.Pressure
	err := cmp.Or(
		parseSize("disk.space-medium", &c.Disk.SpaceMedium, mail.FormatSize(2*c.Disk.MinBytes), &c.Disk.MediumBytes),
		parseSize("pressure.memory-max", &p.MaxMemory, mail.FormatSize(maxMemory()), &p.MemoryBytes),
	)
	if err != nil {
		return err
	}

	p.MemoryMedium, p.MemoryHigh = cmp.Or(p.MemoryMedium, 50), cmp.Or(p.MemoryHigh, 75)
	p.QueueMedium, p.QueueHigh = cmp.Or(p.QueueMedium, 100_000), cmp.Or(p.QueueHigh, 1_000_000)
	switch {
	case c.Disk.MediumBytes < c.Disk.MinBytes:
		return fmt.Errorf("disk.space-medium: %s is less than space-min (%s)", c.Disk.SpaceMedium, c.Disk.MinSpace)
	case p.MemoryMedium < 1 || p.MemoryHigh < p.MemoryMedium || p.MemoryHigh > 100:
		return fmt.Errorf("pressure.memory-medium and memory-high: %d and %d: must be percentages, with memory-high >= memory-medium",
			p.MemoryMedium, p.MemoryHigh)
	case p.QueueMedium < 1 || p.QueueHigh < p.QueueMedium:
		return fmt.Errorf("pressure.queue-medium and queue-high: %d and %d: must be greater than 0, with queue-high >= queue-medium",
			p.QueueMedium, p.QueueHigh)
	}
	return nil
}

// Path joins names into a path under the data directory.
func (c *Config) Path(names ...string) string {
	return filepath.Join(append([]string{c.Dir}, names...)...)
}

// SocketPath returns c.Socket, or its default if c hasn't been completed.
func (c *Config) SocketPath() string { return cmp.Or(c.Socket, c.Path("mailraft.sock")) }

// Space combines the configured thresholds with the current free space, in bytes.
func (d *Disk) Space(free int64) mail.Space {
	return mail.Space{Free: free, Min: d.MinBytes, Medium: d.MediumBytes}
}

// LowSpaceThreshold returns the free space, in bytes, below which mail is
// deferred from the clients that are using the most space. It's twice
// space-medium.
func (d *Disk) LowSpaceThreshold() int64 { return mail.Space{Medium: d.MediumBytes}.LowThreshold() }
