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
	"mailraft/internal/phrase"
	"mailraft/member/config"
	"mailraft/member/datadir"

	"github.com/hashicorp/raft"
)

// Init initializes the data directory as the first member of a new cluster. It
// creates the member's identity and the cluster's CA, and fails if the
// directory already belongs to a member. overrides replaces the defaults of the
// named cluster parameters.
//
// Raft isn't running yet, so Init can't write the replicated state. Instead, it
// saves the "founding command", which records the cluster's ID, CA and first
// member. CompleteInit proposes that command when the member first starts.
func Init(c config.Config, boundaryName string, overrides map[string]string) (*datadir.Identity, error) {
	// Parameters may be given by their Microsoft Exchange names, so translate those.
	overrides, err := params.AllFromExchange(overrides)
	if err == nil {
		err = normalizeParameters(overrides)
	}
	if err != nil {
		return nil, err
	}

	unlock, err := files.LockDir(c.Dir)
	if err != nil {
		return nil, err
	}
	defer unlock()
	if err := datadir.CheckUnused(c.Dir); err != nil {
		return nil, err
	}

	f, err := NewFounder(c)
	if err != nil {
		return nil, err
	}
	f.Identity.Layout = datadir.LayoutFor(fsm.Format)
	f.Files[datadir.FileFound], err = command.Encode(command.KindCreate, command.Found{
		Boundary: f.Identity.Boundary,
		Name:     boundaryName,
		CA:       f.CA,
		CAKey:    f.CAKey,
		First:    f.Row,
		Set:      overrides,
		Format:   fsm.Format,

		AwaitsSettings: c.SettingsFile != "",
	})
	if err != nil {
		return nil, err
	}

	return f.Identity, f.Identity.Create(c.Dir, f.Files)
}

// Founder holds the identity and CA for the first member of a new cluster,
// created either by Init or by a restore (see package recovery).
type Founder struct {
	Identity *datadir.Identity
	// Row is the member's record in the replicated state, including its
	// certificate's serial number and public key.
	Row   tables.Member
	CA    []byte            // DER-encoded certificate
	CAKey []byte            // encrypted, since it's stored in the replicated state
	Files map[string][]byte // identity files by name, to pass to Identity.Create
}

// NewFounder generates a cluster ID, a CA, and the first member's identity and
// certificate. It doesn't write anything to disk.
func NewFounder(c config.Config) (*Founder, error) {
	var random [8]byte
	_, _ = rand.Read(random[:]) // crypto/rand crashes rather than returning an error
	boundaryID := fmt.Sprintf("%x", random)
	ca, encryptedKey, secret, err := newCA(boundaryID, cluster.WallTime())
	if err != nil {
		return nil, err
	}

	id, err := newIdentity(c, boundaryID)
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
		CAKey:    encryptedKey,
		Files: map[string][]byte{
			enroll.FileKey:     key,
			enroll.FileCert:    pki.EncodeCert(cert),
			enroll.FileCA:      pki.EncodeCert(ca.Cert()),
			datadir.FileSecret: secret,
		},
	}, nil
}

// normalizeParameters rewrites the values in the syntax that the state machine
// accepts. It returns an error if the state machine would still reject the
// parameters. Otherwise the mistake wouldn't be noticed until the member
// started.
func normalizeParameters(overrides map[string]string) error {
	p := params.Defaults
	for name, text := range overrides {
		def, ok := params.Lookup(name)
		if !ok {
			return fmt.Errorf("unknown parameter %q", name)
		}
		if def.SinceFormat > 1 { // the initial parameters are set before the cluster's format takes effect
			return fmt.Errorf("%s: can only be set once the cluster is running: %s",
				name, phrase.ShellCommand("mailraft config set", name+"="+text))
		}
		overrides[name] = def.Normalize(text)
		if err := def.Set(&p, overrides[name]); err != nil {
			return err
		}
	}
	return nil
}

func newIdentity(c config.Config, boundaryID string) (*datadir.Identity, error) {
	id, err := mail.NewMemberID(rand.Reader)
	return &datadir.Identity{ID: id, Name: c.Name, Boundary: boundaryID, Addr: c.Cluster.Advertise}, err
}

// memberRow returns this member's initial row for the replicated state.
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

// CompleteInit finishes the work of Init when the member first starts. It
// bootstraps a single-member Raft cluster and proposes the founding command.
// Both steps are safe to repeat after a crash. It does nothing if there's no
// founding command pending.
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

	// Propose retries until this member has elected itself leader.
	b, err := node.Propose(ctx, entry)
	if err != nil {
		return err
	}
	result, err := command.DecodeResult(b)
	if err != nil {
		return err
	}
	// A rejection is expected if an earlier attempt already founded this cluster.
	if result.Rejected != nil && state.Settings().Boundary.Boundary != id.Boundary {
		return result.Rejected
	}

	if err := os.Remove(path); err != nil {
		return err
	}
	return files.SyncDir(filepath.Dir(path))
}

// newCA generates a cluster CA. It also returns the CA's private key, encrypted
// for storage in the replicated state, and the secret that decrypts it.
func newCA(boundaryID string, now time.Time) (ca *pki.CA, encryptedKey, secret []byte, err error) {
	if ca, err = pki.NewCA(boundaryID, now); err != nil {
		return nil, nil, nil, err
	}
	secret = pki.NewSecret()
	encryptedKey, err = ca.Seal(secret)
	return ca, encryptedKey, secret, err
}
