package loopback

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"

	"mailraft/internal/fixedport"
	"mailraft/member/config"
)

// Placement is a member's name and its position in the cluster. A member either
// belongs to a shard or is a witness.
type Placement struct {
	Name    string `json:"name,omitempty"`
	Shard   int    `json:"shard,omitempty"` // starting at 1; 0 for a witness
	Witness bool   `json:"witness,omitempty"`
}

// placements returns the cluster's initial members. They are named m1, m2 and
// so on, and fill one shard after another, so o.Members must be a multiple of
// o.Shards. The witness, w1, comes last.
func (o Options) placements() (places []Placement) {
	perShard := o.Members / max(o.Shards, 1)
	for i := range o.Members {
		places = append(places, Placement{Name: fmt.Sprint("m", i+1), Shard: i/perShard + 1})
	}
	if o.Witness {
		places = append(places, Placement{Name: "w1", Witness: true})
	}
	return places
}

// tokenFlags returns the "boundary token" flags for joining a member with this
// placement.
func (p Placement) tokenFlags() []string {
	if p.Witness {
		return []string{"--witness"}
	}
	return []string{"--shard", fmt.Sprint(p.Shard)}
}

// writeMemberConfigs creates each initial member's directory and configuration file,
// without starting any processes. Members left by an earlier run keep their
// data and ports. It fails if that run had more members.
func (b *Boundary) writeMemberConfigs() error {
	for _, place := range b.placements() {
		if err := b.CreateMember(place); err != nil {
			return err
		}
	}
	extra := filepath.Join(b.Dir, fmt.Sprintf("m%d", b.Options.Members+1))
	if _, err := os.Stat(extra); err == nil {
		return fmt.Errorf("%s contains a cluster with more than %d members", b.Dir, b.Options.Members)
	}
	return nil
}

// CreateMember appends a member to b.Members and writes its configuration file,
// applying the optional Host, Wrap and EditConfig functions from [Options].
// Call Join to add it to the cluster and start it.
func (b *Boundary) CreateMember(place Placement) error {
	i := len(b.Members)
	m := &Member{Placement: place, Exe: b.Exe}
	b.Members = append(b.Members, m)
	m.Dir = filepath.Join(b.Dir, m.Name)
	m.Config = filepath.Join(m.Dir, "mailraft.toml")
	m.Socket = socketPath(m.Dir)

	host := ""
	if b.Host != nil {
		host = b.Host(i)
	}
	if b.Wrap != nil {
		m.wrap = b.Wrap(i)
	}

	if err := m.chooseAddresses(host, b.smtpAddress(i)); err != nil {
		return err
	}

	text := fmt.Sprintf(memberConfig, m.Name, m.Name+"."+b.Domain, m.Dir, m.Socket, m.SMTP, b.Domain, m.clusterAddr, m.HTTP, b.Pprof)
	// The frontend connects to a second listener on 127.0.0.1. Its port can
	// differ from the last run's, because startFrontend rewrites the frontend's
	// configuration too.
	if b.Options.Frontend && !place.Witness {
		if err := fillAddresses("" /* host */, &m.ProxiedSMTP); err != nil {
			return err
		}
		text += fmt.Sprintf(proxiedListener, m.ProxiedSMTP)
	}
	if b.EditConfig != nil {
		text = b.EditConfig(i, text)
	}
	return m.writeConfig(text)
}

// memberConfig is the template for a member's configuration file. Tests open
// many connections, so we exempt their networks from per-client limits:
// loopback, and 10.77.0.0/16 for the tests that use network namespaces.
const memberConfig = `name = %q
hostname = %q
dir = %q
socket = %q
log-json = true

[smtp]
listen = %q
default-domain = %q

[smtp.limits]
exempt-networks = ["127.0.0.0/8", "10.77.0.0/16"]

[cluster]
listen = %q

[http]
listen = %q
pprof = %t

[disk]
space-min = "256MiB"
`

// smtpAddress returns the SMTP address of server i, or "" if ports are picked
// automatically. Members count from 0, and the frontend is number
// b.Options.Members. The witness has that number too, but they don't clash
// because a witness ignores its configured SMTP address.
func (b *Boundary) smtpAddress(i int) string {
	if b.SMTPPort == 0 {
		return ""
	}
	return fmt.Sprintf("127.0.0.1:%d", b.SMTPPort+i)
}

// checkPorts returns an error if a requested SMTP port is already in use.
// Otherwise the member would start without its listener, and mail would go to
// whichever program has the port.
func (b *Boundary) checkPorts() error {
	if b.SMTPPort == 0 {
		return nil
	}

	ports := b.Options.Members
	if b.Options.Frontend {
		ports++
	}

	for i := range ports {
		l, err := net.Listen("tcp", b.smtpAddress(i))
		if err != nil {
			return fmt.Errorf("%w; stop the program using this port, or choose other ports with --smtp-port", err)
		}
		l.Close()
	}
	return nil
}

// socketPath returns the admin socket path for the member in dir. It falls back
// to the temporary directory if the path could exceed the 108-byte limit for
// Unix socket addresses.
func socketPath(dir string) string {
	p := filepath.Join(dir, "mailraft.sock")
	if len(p) <= 100 {
		return p
	}
	sum := sha256.Sum256([]byte(dir))
	return filepath.Join(os.TempDir(), fmt.Sprintf("mailraft-%x.sock", sum[:8]))
}

// chooseAddresses sets m's listen addresses. It reuses those in an existing
// configuration file, so that the other members can still reach m after a
// restart. A non-empty smtp overrides the saved SMTP address. host is the IP
// address for any new ones, or "" for free ports on 127.0.0.1.
func (m *Member) chooseAddresses(host, smtp string) error {
	old, err := config.Load(m.Config)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	m.SMTP = cmp.Or(smtp, old.SMTP.Listen)
	m.HTTP = old.HTTP.Listen
	m.clusterAddr = old.Cluster.Listen
	return fillAddresses(host, &m.SMTP, &m.HTTP, &m.clusterAddr)
}

// fillAddresses assigns a value to each empty address. If host is set, it uses
// fixed ports on that IP address: 2525 for the first argument, 2526 for the
// second, and so on. Otherwise it picks free ports on 127.0.0.1. Those stay
// reserved until this process exits, so a server can't lose its port while it
// restarts.
func fillAddresses(host string, addresses ...*string) (err error) {
	const firstFixedPort = 2525
	for i, address := range addresses {
		switch {
		case *address != "":
		case host != "":
			*address = fmt.Sprintf("%s:%d", host, firstFixedPort+i)
		default:
			if *address, err = fixedport.Addr(); err != nil {
				return err
			}
		}
	}
	return nil
}

// writeConfig writes the server's configuration file, creating its directory if
// necessary.
func (l Locations) writeConfig(text string) error {
	if err := os.MkdirAll(l.Dir, 0o700); err != nil {
		return err
	}
	return os.WriteFile(l.Config, []byte(text), 0o600)
}

// hasIdentity reports whether m has already created or joined a cluster.
func (m *Member) hasIdentity() bool {
	_, err := os.Stat(filepath.Join(m.Dir, "identity", "member.json"))
	return err == nil
}
