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

// Place is the name and the task of a member.
type Place struct {
	Name    string `json:"name,omitempty"`
	Shard   int    `json:"shard,omitempty"` // from 1; a witness has none
	Witness bool   `json:"witness,omitempty"`
}

// listPlaces returns the members with which the boundary begins. The members m1, m2 and so on fill the first shard,
// and then the next one. The witness w1 comes last.
func (o Options) listPlaces() (places []Place) {
	perShard := o.Members / max(o.Shards, 1)
	for i := range o.Members {
		places = append(places, Place{Name: fmt.Sprint("m", i+1), Shard: i/perShard + 1})
	}
	if o.Witness {
		places = append(places, Place{Name: "w1", Witness: true})
	}
	return places
}

// tokenFlags returns the flags of "boundary token" for a new member in this place.
func (p Place) tokenFlags() []string {
	if p.Witness {
		return []string{"--witness"}
	}
	return []string{"--shard", fmt.Sprint(p.Shard)}
}

// createMembers writes the configuration file of each member, in the directories m1, m2 and so on. It starts no
// process. If the directories exist from an earlier run, their data and ports are kept.
func (b *Boundary) createMembers() error {
	for _, place := range b.listPlaces() {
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

// CreateMember appends a member to Members, and writes its configuration file. The member has not joined yet.
func (b *Boundary) CreateMember(place Place) error {
	i := len(b.Members)
	m := &Member{Place: place, Exe: b.Exe}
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

	text := fmt.Sprintf(memberConfig, m.Name, m.Name+"."+b.Domain, m.Dir, m.Socket, m.SMTP, b.Domain, m.cluster, m.HTTP, b.Pprof)
	if b.Options.FrontEnd && !place.Witness {
		if err := fillAddresses("", &m.Proxied); err != nil {
			return err
		}
		text += fmt.Sprintf(proxiedListener, m.Proxied)
	}
	if b.Edit != nil {
		text = b.Edit(i, text)
	}
	return m.writeConfig(text)
}

// memberConfig is the format of a member's configuration file. The local networks are exempt from the limits for
// clients, because tests open many connections.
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

// smtpAddress returns the SMTP address of server i, or "" if the caller has not chosen the ports.
func (b *Boundary) smtpAddress(i int) string {
	if b.SMTPPort == 0 {
		return ""
	}
	return fmt.Sprintf("127.0.0.1:%d", b.SMTPPort+i)
}

// checkPorts returns an error if a chosen SMTP port is in use. A member would start without it, and mail would go to the other program.
func (b *Boundary) checkPorts() error {
	if b.SMTPPort == 0 {
		return nil
	}

	ports := b.Options.Members
	if b.Options.FrontEnd {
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

// socketPath returns a path that fits into the 108 bytes of a Unix socket address.
func socketPath(dir string) string {
	p := filepath.Join(dir, "mailraft.sock")
	if len(p) <= 100 {
		return p
	}
	sum := sha256.Sum256([]byte(dir))
	return filepath.Join(os.TempDir(), fmt.Sprintf("mailraft-%x.sock", sum[:8]))
}

// chooseAddresses sets the addresses of a member. It keeps those of an existing configuration file, so that the other
// members find this one again. smtp replaces the old SMTP address, unless it is empty.
func (m *Member) chooseAddresses(host, smtp string) error {
	old, err := config.Load(m.Config)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	m.SMTP = cmp.Or(smtp, old.SMTP.Listen)
	m.HTTP = old.HTTP.Listen
	m.cluster = old.Cluster.Listen
	return fillAddresses(host, &m.SMTP, &m.HTTP, &m.cluster)
}

// fillAddresses sets each address that is empty. A server with its own IP address, host, gets fixed ports. If host is
// empty, the server gets free ports of 127.0.0.1, which stay reserved while it restarts.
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

// writeConfig creates the directory of a server, and writes its configuration file.
func (l Locations) writeConfig(text string) error {
	if err := os.MkdirAll(l.Dir, 0o700); err != nil {
		return err
	}
	return os.WriteFile(l.Config, []byte(text), 0o600)
}

// hasIdentity reports whether the member has created or joined a boundary.
func (m *Member) hasIdentity() bool {
	_, err := os.Stat(filepath.Join(m.Dir, "identity", "member.json"))
	return err == nil
}
