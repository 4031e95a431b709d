// Package config reads the configuration file of a member. It sets defaults, and
// checks every value and the files that the configuration refers to.
//
// The file contains only settings that may differ between members. The settings of the
// boundary are replicated; see package fsm/params.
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

// The packages install the configuration file and the systemd unit of a member with these names.
const (
	DefaultPath = "/etc/mailraft/mailraft.toml"
	ServiceName = "mailraft"
)

// Config is the configuration file of a member. It contains only settings that may
// differ between members. The others are replicated; see "mailraft config show".
type Config struct {
	Name     string `toml:"name"`     // of the member, a single word
	Site     string `toml:"site"`     // data centre or rack; may be empty
	Hostname string `toml:"hostname"` // used in SMTP and in header fields; default: the name of the host
	Dir      string `toml:"dir"`      // data directory, absolute
	Socket   string `toml:"socket"`   // for the command line; default DIR/mailraft.sock
	LogLevel string `toml:"log-level"`
	LogJSON  bool   `toml:"log-json"`
	// AlertCommand is a shell command that gets alerts about the health of the boundary. It is no
	// replicated parameter, because then every administrator of the boundary could run programs
	// on all hosts.
	AlertCommand string `toml:"alert-command"`

	SMTP     ingress.Config `toml:"smtp"`
	Deliver  Deliver        `toml:"deliver"`
	Cluster  Cluster        `toml:"cluster"`
	HTTP     HTTP           `toml:"http"`
	Disk     Disk           `toml:"disk"`
	Pressure Pressure       `toml:"pressure"`
	Log      Log            `toml:"log"`
	Content  Content        `toml:"content"`

	Text     string `toml:"-"` // of the file
	Restored bool   `toml:"-"` // Text is an earlier version of the file, because the present one is invalid
	file     string // path of the file that was read; empty in tests
}

// Cluster configures the port for connections between members.
type Cluster struct {
	Listen    string `toml:"listen"`
	Advertise string `toml:"advertise"` // address that the other members connect to; default: listen
	// Peers are addresses to try if another member does not answer at its last one. They are
	// needed only if all members have moved at the same time.
	Peers []string `toml:"peers"`
}

// HTTP configures the listener for health checks and metrics.
type HTTP struct {
	Listen string   `toml:"listen"`
	Names  []string `toml:"names"` // further host names for which /metrics is served; hostname and IP addresses always are
	Pprof  bool     `toml:"pprof"` // serve Go's profiles below /debug/pprof/, without authentication
}

// Disk configures how much disk space must stay free.
type Disk struct {
	SpaceMin    string `toml:"space-min"`    // below this, new mail is rejected; default 1GiB
	SpaceMedium string `toml:"space-medium"` // below this, resubmission pauses; default twice space-min
	MinBytes    int64  `toml:"-"`            // SpaceMin as a number
	MediumBytes int64  `toml:"-"`            // SpaceMedium as a number
}

// Pressure configures the levels of back pressure. At the medium level, resubmission
// pauses. At the high level, new mail is rejected. The levels for disk space are in
// Disk.
type Pressure struct {
	MemoryMax    string `toml:"memory-max"`    // for this process; default: the limit of its control group, or of the machine
	MemoryMedium int    `toml:"memory-medium"` // heap in use, in percent of memory-max; default 50
	MemoryHigh   int    `toml:"memory-high"`   // default 75
	QueueMedium  int64  `toml:"queue-medium"`  // active messages in the boundary; default 100,000
	QueueHigh    int64  `toml:"queue-high"`    // default 1,000,000
	MemoryBytes  int64  `toml:"-"`             // MemoryMax as a number; 0 if it is unknown or unlimited
}

// Log configures how much of the Raft log is kept for members that are down. A member
// that is down for longer receives a snapshot of the state.
type Log struct {
	SizeMax  string `toml:"size-max"` // default 1GiB; a larger log makes starts slower
	MaxBytes int64  `toml:"-"`        // SizeMax as a number

	// Only tests set these, to get snapshots after few entries. If they are zero,
	// the defaults of package cluster apply.
	EntriesMax      uint64        `toml:"-"` // kept after a snapshot
	SnapshotEntries uint64        `toml:"-"` // between two snapshots
	SnapshotEvery   time.Duration `toml:"-"` // between two checks whether a snapshot is due

	// EraseEvery is the time between two passes that erase expired mail from the files. Only tests change it.
	EraseEvery time.Duration `toml:"-"`
}

// Content configures how fast content is fetched and checked in the background, in
// bytes per second.
type Content struct {
	RefillRate string `toml:"refill-rate"` // default 200MiB; does not apply to messages that are still to be delivered
	ScrubRate  string `toml:"scrub-rate"`  // default 8MiB; 0 disables the regular check for damage
	ScrubEvery string `toml:"scrub-every"` // time from the end of one check to the next; default 1d

	// Complete sets these from the texts above.
	RefillBytes int64         `toml:"-"`
	ScrubBytes  int64         `toml:"-"`
	ScrubPause  time.Duration `toml:"-"`
}

// Load reads and checks a configuration file. Errors name the line or the key.
func Load(path string) (Config, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return Config{}, fmt.Errorf("read configuration: %w", err)
	}
	return Parse(path, string(text))
}

// Parse reads and checks the text of a configuration file.
func Parse(path, text string) (Config, error) {
	c := Config{file: path, Text: text}
	err := ingress.Parse(path, text, &c)
	return c, err
}

// LoadChanged reads the configuration file again. changed is false if it has the same settings
// as c.
func (c *Config) LoadChanged() (next Config, changed bool, err error) {
	if c.file == "" {
		return *c, false, nil
	}
	next, err = Load(c.file)
	next.Text = c.Text // so that a changed comment is no change
	return next, err != nil || !reflect.DeepEqual(&next, c), err
}

// FindDir returns the data directory that a configuration file names. It also works if other
// lines of the file are invalid. It returns an empty text if there is no valid line for dir, or
// more than one.
func FindDir(text string) (dir string) {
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

// Check reads the files that the configuration refers to. Without the files for SMTP,
// listeners stay closed. Without a password file, mail for its next hop stays
// queued. Without the DKIM key, notices are sent unsigned.
func (c *Config) Check() error {
	if err := c.SMTP.Check(); err != nil {
		return err
	}
	if err := c.Deliver.Check(); err != nil {
		return err
	}
	_, err := c.SigningKey()
	return err
}

// Warnings returns problems that do not prevent the member from running.
func (c *Config) Warnings() (list []string) {
	if name := cmp.Or(c.Deliver.Hello, c.Hostname); !strings.Contains(name, ".") {
		list = append(list, fmt.Sprintf("HELO name %q is not fully qualified, so other servers will reject mail from this host; "+
			"set hostname or deliver.hello to a name such as mx1.example.org", name))
	}
	if _, err := os.Stat(c.SMTP.Auth.Dovecot); c.SMTP.Auth.Dovecot != "" && err != nil {
		list = append(list, fmt.Sprintf("smtp.auth.dovecot: users cannot log in: %v; check the path and start Dovecot", err))
	}
	return list
}

// Complete sets defaults and checks all values. Its error names the first invalid
// key. Load has called it already.
func (c *Config) Complete() error {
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

	if c.Hostname == "" {
		h, err := os.Hostname()
		if err != nil {
			return fmt.Errorf("hostname: not set, and the system hostname is unavailable: %w", err)
		}
		c.Hostname = h
	}
	c.Socket = cmp.Or(c.Socket, filepath.Join(c.Dir, "mailraft.sock"))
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

// parseQuantities parses sizes and durations.
func (c *Config) parseQuantities() error {
	err := cmp.Or(
		parseSize("disk.space-min", &c.Disk.SpaceMin, "1GiB", &c.Disk.MinBytes),
		parseSize("log.size-max", &c.Log.SizeMax, "1GiB", &c.Log.MaxBytes),
		parseSize("content.refill-rate", &c.Content.RefillRate, "200MiB", &c.Content.RefillBytes),
		parseSize("content.scrub-rate", &c.Content.ScrubRate, "8MiB", &c.Content.ScrubBytes),
	)
	if err != nil {
		return err
	}

	c.Log.EraseEvery = cmp.Or(c.Log.EraseEvery, 6*time.Hour)
	if c.Content.RefillBytes < 1 || c.Log.MaxBytes < 1 {
		return errors.New("content.refill-rate and log.size-max: must be greater than 0")
	}

	if err := c.parseLevels(); err != nil {
		return err
	}

	c.Content.ScrubEvery = cmp.Or(c.Content.ScrubEvery, "1d")
	d, err := mail.ParseDuration(c.Content.ScrubEvery)
	if err == nil && d == 0 {
		err = errors.New("must be greater than 0")
	}
	if err != nil {
		return fmt.Errorf("content.scrub-every: %w", err)
	}
	c.Content.ScrubPause = d
	return nil
}

// parseSize reads the text of a key into size. If the text is empty, it sets the default first.
func parseSize(key string, text *string, defaultText string, size *int64) (err error) {
	*text = cmp.Or(*text, defaultText)
	if *size, err = mail.ParseSize(*text); err != nil {
		return fmt.Errorf("%s: %w", key, err)
	}
	return nil
}

// parseLevels parses the levels of back pressure.
func (c *Config) parseLevels() error {
	p := &c.Pressure
	err := cmp.Or(
		parseSize("disk.space-medium", &c.Disk.SpaceMedium, mail.FormatSize(2*c.Disk.MinBytes), &c.Disk.MediumBytes),
		parseSize("pressure.memory-max", &p.MemoryMax, mail.FormatSize(memoryMax()), &p.MemoryBytes),
	)
	if err != nil {
		return err
	}

	p.MemoryMedium, p.MemoryHigh = cmp.Or(p.MemoryMedium, 50), cmp.Or(p.MemoryHigh, 75)
	p.QueueMedium, p.QueueHigh = cmp.Or(p.QueueMedium, 100_000), cmp.Or(p.QueueHigh, 1_000_000)
	switch {
	case c.Disk.MediumBytes < c.Disk.MinBytes:
		return fmt.Errorf("disk.space-medium: %s is less than space-min (%s)", c.Disk.SpaceMedium, c.Disk.SpaceMin)
	case p.MemoryMedium < 1 || p.MemoryHigh < p.MemoryMedium || p.MemoryHigh > 100:
		return fmt.Errorf("pressure.memory-medium and memory-high: %d and %d: must be percentages, with memory-high >= memory-medium",
			p.MemoryMedium, p.MemoryHigh)
	case p.QueueMedium < 1 || p.QueueHigh < p.QueueMedium:
		return fmt.Errorf("pressure.queue-medium and queue-high: %d and %d: must be greater than 0, with queue-high >= queue-medium",
			p.QueueMedium, p.QueueHigh)
	}
	return nil
}

// Path returns the path of a file or directory in the data directory.
func (c *Config) Path(names ...string) string {
	return filepath.Join(append([]string{c.Dir}, names...)...)
}

// Space returns the limits together with the free space of the disk.
func (d *Disk) Space(free int64) mail.Space {
	return mail.Space{Free: free, Min: d.MinBytes, Medium: d.MediumBytes}
}

// Short returns the free disk space in bytes below which the largest clients are deferred.
func (d *Disk) Short() int64 { return mail.Space{Medium: d.MediumBytes}.ShortBelow() }
