package boundary

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"mailraft/cluster"
	"mailraft/cluster/enroll"
	"mailraft/cluster/pki"
	"mailraft/fsm"
	"mailraft/fsm/command"
	"mailraft/fsm/params"
	"mailraft/fsm/tables"
	"mailraft/internal/files"
	"mailraft/internal/mail"
	"mailraft/member/config"
	"mailraft/member/datadir"

	"github.com/hashicorp/raft"
)

// Init creates a new boundary with this member as its first. It creates the member's
// identity, the CA of the boundary, and the first command of its log, which the first
// start of the member proposes. set contains parameters of the boundary that differ
// from their defaults.
func Init(c config.Config, boundaryName string, set map[string]string) (*datadir.Identity, error) {
	set, err := params.AllFromExchange(set)
	if err == nil {
		err = checkParameters(set)
	}
	if err != nil {
		return nil, err
	}

	unlock, err := files.LockDir(c.Dir)
	if err != nil {
		return nil, err
	}
	defer unlock()

	f, err := NewFounder(c)
	if err != nil {
		return nil, err
	}
	f.Files[datadir.FileFound], err = command.Encode(command.KindFound, command.Found{
		Boundary: f.Identity.Boundary,
		Name:     boundaryName,
		CA:       f.CA,
		CAKey:    f.CAKey,
		First:    f.Row,
		Set:      set,
	})
	if err != nil {
		return nil, err
	}

	return f.Identity, f.Identity.Create(c.Dir, f.Files)
}

// Founder contains what the first member of a new boundary needs, including the
// boundary's CA.
type Founder struct {
	Identity *datadir.Identity
	Row      tables.Member
	CA       []byte            // certificate
	CAKey    []byte            // encrypted, because it becomes part of the replicated state
	Files    map[string][]byte // for Identity.Create
}

// NewFounder creates the identity of the first member, and the CA of its boundary.
func NewFounder(c config.Config) (*Founder, error) {
	var random [8]byte
	_, _ = rand.Read(random[:]) // never fails: crypto/rand ends the process instead
	boundary := fmt.Sprintf("%x", random)
	ca, sealed, secret, err := newCA(boundary, cluster.WallTime())
	if err != nil {
		return nil, err
	}

	id, err := newIdentity(c, boundary)
	if err != nil {
		return nil, err
	}
	key, csr, err := pki.NewRequest()
	if err != nil {
		return nil, err
	}
	cert, issued, err := issueCertificate(ca, csr, memberIdentity(id), cluster.WallTime())
	if err != nil {
		return nil, err
	}

	row := memberRow(&c, id.ID)
	row.Serial, row.Key = issued.Serial, issued.Key
	return &Founder{
		Identity: id,
		Row:      row,
		CA:       ca.Cert(),
		CAKey:    sealed,
		Files: map[string][]byte{
			enroll.FileKey:     key,
			enroll.FileCert:    pki.EncodeCert(cert),
			enroll.FileCA:      pki.EncodeCert(ca.Cert()),
			datadir.FileSecret: secret,
		},
	}, nil
}

// checkParameters returns an error if the state machine would reject the parameters.
// Without this check, the error would appear only when the member starts.
func checkParameters(set map[string]string) error {
	p := params.Standard
	for name, text := range set {
		d, ok := params.FindParameter(name)
		if !ok {
			return fmt.Errorf("unknown parameter %q", name)
		}
		if d.SinceFormat > 1 { // a new boundary begins with the first format
			return fmt.Errorf("%s: can only be set once the cluster is running: %s",
				name, mail.ShellCommand("mailraft config set", name+"="+text))
		}
		if err := d.Set(&p, text); err != nil {
			return err
		}
	}
	return nil
}

// newIdentity creates an identity with a new ID.
func newIdentity(c config.Config, boundary string) (*datadir.Identity, error) {
	id, err := mail.NewMemberID(rand.Reader)
	return &datadir.Identity{ID: id, Name: c.Name, Boundary: boundary, Addr: c.Cluster.Advertise}, err
}

// memberRow returns the row that describes this member in the replicated state.
func memberRow(c *config.Config, id mail.MemberID) tables.Member {
	return tables.Member{
		ID:   id,
		Name: c.Name,
		Site: c.Site,
		Addr: c.Cluster.Advertise,
		SMTP: c.SMTP.MX(),
		Host: c.Hostname,
	}
}

// CompleteInit completes Init on the first start: it creates a Raft configuration
// with this member only, and proposes the first command. If the process dies before
// the end, the next start repeats both, which does no harm.
func CompleteInit(ctx context.Context, id *datadir.Identity, node *cluster.Node, state *fsm.FSM) error {
	path := id.Path(datadir.FileFound)
	entry, err := os.ReadFile(path)
	if os.IsNotExist(err) {
		return nil
	}
	if err != nil {
		return err
	}

	if c := node.Configuration(); len(c.Servers) == 0 {
		self := raft.Server{ID: raft.ServerID(id.ID.String()), Address: raft.ServerAddress(id.ID.Contact(id.Addr))}
		if err := node.Bootstrap(ctx, []raft.Server{self}); err != nil {
			return err
		}
	}

	b, err := node.Propose(ctx, entry)
	if err != nil {
		return err
	}
	a, err := command.DecodeAnswer(b)
	if err != nil {
		return err
	}
	// The command is also refused if a previous start has founded the boundary.
	if a.Refused != nil && state.Settings().Boundary.Boundary != id.Boundary {
		return a.Refused
	}

	if err := os.Remove(path); err != nil {
		return err
	}
	return files.SyncDir(filepath.Dir(path))
}

// newCA creates a CA for a boundary. It also returns the CA's key encrypted for
// the replicated state, and the secret that decrypts it.
func newCA(boundary string, now time.Time) (ca *pki.CA, sealed, secret []byte, err error) {
	if ca, err = pki.NewCA(boundary, now); err != nil {
		return nil, nil, nil, err
	}
	secret = pki.NewSecret()
	sealed, err = ca.Seal(secret)
	return ca, sealed, secret, err
}
