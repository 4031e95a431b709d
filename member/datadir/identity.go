// Package datadir manages a member's data directory. It opens the files in it,
// finishes operations that were interrupted by a crash, and rejects directories
// that are no longer safe to use. It never connects to other members.
//
// Start with [Identity], which holds the member's ID, credentials and marker
// files, and [Stores], which holds the Raft log, replicated state and message
// content. [InFlight] tracks deliveries across restarts to detect poison
// messages and restart loops.
//
// Tools that work on a stopped member use [Offline] to modify the directory,
// [Archive] to read it, and [Verify] to check it for corruption.
//
// The package uses these terms:
//
//   - A mark is a small file in the identity directory that makes a restriction
//     or a pending report survive restarts. Package peering decides when to set
//     most of them.
//   - A rollback means that the disk has gone back to an older image, so the
//     member has lost data that it acknowledged. Package peering detects this
//     when the member's log ends before a commit index that it reported
//     earlier.
//   - Damage is corruption of the log or state. Healing repairs it by moving
//     both aside and fetching them again from the other members.
//   - A restart loop is a series of short runs that all ended while delivering
//     the same message. Other members then take over the deliveries.
//   - Flapping is any series of short runs without a clean shutdown. It's only
//     reported in the status.
package datadir

import (
	"bytes"
	"cmp"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"syscall"

	"mailraft/cluster/enroll"
	"mailraft/cluster/pki"
	"mailraft/cluster/port"
	"mailraft/fsm/tables"
	"mailraft/internal/files"
	"mailraft/internal/mail"
	"mailraft/internal/phrase"
	"mailraft/member/config"
)

// Identity identifies the member that owns a data directory. It's created once,
// when the member founds or joins a cluster, and its exported fields are stored
// in member.json. A host that loses its data directory can only rejoin as a new
// member.
type Identity struct {
	// ID is shown to administrators as the "queue database ID".
	ID   mail.MemberID `json:"queue_database_id"`
	Name string        `json:"name"`
	// Boundary is the cluster's ID.
	Boundary string `json:"boundary"`
	// Addr is the member's cluster address. At startup, it's replaced by the
	// configured one.
	Addr   string `json:"address"`
	Starts uint64 `json:"starts"` // number of times the member has started; reported to the leader
	// Witness is duplicated from the replicated state, because a new member has to
	// open its ports before it receives the state.
	Witness bool `json:"witness,omitempty"`
	// CAIndex is the log index that this directory's CA certificates are
	// current as of. Until the member's replicated state reaches that index, it
	// may list older CAs, and must not be used to update the certificates.
	CAIndex uint64 `json:"ca_index,omitempty"`
	Layout  int    `json:"layout"` // version of the directory's on-disk format; see checkLayout

	dir         string
	credentials *enroll.Credentials
	secret      []byte
}

// Files in [IdentityDir]. Package enroll keeps its files there too.
const (
	FileSecret  = "boundary.secret" // decrypts the CA key in the replicated state
	FilePending = "pending.json"    // identity of a member whose join request hasn't been accepted yet
	FileFound   = "found.entry"     // a new cluster's first command, kept until it's applied
	// FileAddresses caches the address where each of the other members was last
	// reached.
	FileAddresses = "addresses.json"

	fileMember = "member.json"
)

// ErrNoIdentity means that a data directory doesn't belong to a member. Its
// text deliberately doesn't suggest creating a member, since the real problem
// may be that an existing member's disk isn't mounted.
var ErrNoIdentity = errors.New("no member found in the data directory")

// ErrIdentityDamaged means that an identity file is missing or corrupt. These
// files aren't replicated, so they can't be fetched from another member.
var ErrIdentityDamaged = errors.New("this member's identity is corrupt")

// ErrOtherMember means that the name in a data directory doesn't match the
// configured name.
var ErrOtherMember = errors.New("the data directory belongs to another member")

const dirIdentity = "identity"

// IdentityDir returns the subdirectory of the data directory dir that holds the
// identity files.
func IdentityDir(dir string) string { return filepath.Join(dir, dirIdentity) }

// CheckName returns an error wrapping [ErrOtherMember] if the name in c doesn't
// match the identity.
func (id *Identity) CheckName(c *config.Config) error {
	if !c.HasName(id.Name) {
		return fmt.Errorf("%w: %s belongs to %s, but the configured name is %q; fix name or dir",
			ErrOtherMember, c.Dir, id.Name, c.Name)
	}
	return nil
}

// Path returns the path of the named file in the identity directory.
func (id *Identity) Path(file string) string { return filepath.Join(id.dir, file) }

// DataDir returns the data directory that contains the identity.
func (id *Identity) DataDir() string { return filepath.Dir(id.dir) }

// Credentials returns the member's current key and certificate, and the CAs it trusts.
func (id *Identity) Credentials() port.Credentials { return id.credentials.Current() }

// Secret returns the key that decrypts the CA key in the replicated state. It's
// shared by all members.
func (id *Identity) Secret() []byte { return id.secret }

// SetSecret replaces the secret on disk and in memory. It must not be called
// concurrently with [Identity.Secret].
func (id *Identity) SetSecret(secret []byte) error {
	if err := files.WriteFile(id.Path(FileSecret), secret); err != nil {
		return err
	}
	id.secret = secret
	return nil
}

// OpenIdentityForStartup is like [ReadIdentity], but also increments Starts. It
// should be called once each time the member starts. It saves the new count,
// except that the first start is left to [Identity.RecordFirstStart].
func OpenIdentityForStartup(dir string) (*Identity, error) {
	id, err := ReadIdentity(dir)
	if err != nil {
		return nil, err
	}
	id.Starts++
	if id.Starts == 1 {
		return id, nil
	}
	return id, id.write()
}

// RecordFirstStart saves Starts if this is the member's first start. Call it
// once the log exists, because any later start treats a missing log as
// corruption.
func (id *Identity) RecordFirstStart() error {
	if id.Starts > 1 {
		return nil
	}
	return id.write()
}

// ReadIdentity loads the identity from the data directory dir. The error wraps
// [ErrNoIdentity] if there isn't one, [ErrIdentityDamaged] if it's corrupt,
// [ErrUnusable] if the directory is marked unusable, or [ErrTooOld] if this
// version of mailraft is too old to read it.
func ReadIdentity(dir string) (*Identity, error) {
	d := IdentityDir(dir)
	path := filepath.Join(d, fileMember)
	b, err := os.ReadFile(path)

	// If the secret and log both exist, this directory did belong to a member,
	// so a missing member.json is treated as corruption below.
	_, secretErr := os.Stat(filepath.Join(d, FileSecret))
	_, logErr := os.Stat(filepath.Join(dir, DirLog))
	if errors.Is(err, os.ErrNotExist) && (secretErr != nil || logErr != nil) {
		return nil, fmt.Errorf("%w: %s is missing."+
			" If this member has run before, either its disk is not mounted or the dir setting is wrong."+
			" Check with \"%s\". To set up a new member, see \"mailraft boundary --help\"",
			ErrNoIdentity, path, phrase.ShellCommand("findmnt --target", dir))
	}

	if err := cmp.Or(checkLayout(dir), checkUsable(d)); err != nil {
		return nil, err
	}

	// err is still the result of reading member.json.
	id := &Identity{dir: d}
	if err == nil {
		err = id.readFiles(b)
	}
	// Invalid contents, a missing file (including member.json) and an I/O error
	// all count as corruption. Other system errors, such as those caused by
	// wrong file ownership, don't.
	var errno syscall.Errno
	switch {
	case errors.As(err, &errno) && errno != syscall.ENOENT && errno != syscall.EIO:
		return nil, fmt.Errorf("read identity: %w", err)
	case err != nil:
		return nil, fmt.Errorf("%w: %s: %w", ErrIdentityDamaged, d, err)
	}

	// The record of the last repair (see heal.go) is an identity file too, so
	// check that it isn't corrupt.
	_, err = id.LastHealing()
	return id, err
}

// readFiles populates id from member, the contents of member.json, then loads
// the secret and credentials.
func (id *Identity) readFiles(member []byte) (err error) {
	if err := unmarshalChecked(member, id); err != nil {
		return fmt.Errorf("%s: %w", fileMember, err)
	}
	if id.secret, err = os.ReadFile(id.Path(FileSecret)); err != nil {
		return err
	}
	id.credentials, err = enroll.Open(id.dir)
	return err
}

// CheckIdentity is like [ReadIdentity], but also verifies the signatures on the
// member's certificate and its CA. If either is invalid, the other members
// would reject this one, and the error wraps [ErrIdentityDamaged].
func CheckIdentity(dir string) (*Identity, error) {
	id, err := ReadIdentity(dir)
	if err != nil {
		return nil, err
	}
	own := id.Credentials()
	ca, err := x509.ParseCertificate(own.IssuerDER)
	if err == nil {
		err = cmp.Or(ca.CheckSignatureFrom(ca), own.Cert.Leaf.CheckSignatureFrom(ca))
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %s or %s: %w", ErrIdentityDamaged, id.Path(enroll.FileCert), enroll.FileCA, err)
	}
	return id, nil
}

// CheckSecret returns an error wrapping [ErrIdentityDamaged] if the secret
// can't decrypt the CA key in state. It skips the check if the member isn't in
// state, or if a CA rotation could explain a mismatch:
//
//   - If state holds a NewSecret for this member, the secret on disk may be the
//     old one. It's replaced the next time the CA key is needed.
//   - If state hasn't reached CAIndex, its CA may be older than the secret.
func (id *Identity) CheckSecret(state tables.Tables) error {
	b, _ := state.Boundary()
	self, isMember := state.Member(id.ID)
	if !isMember || len(self.NewSecret) > 0 || state.Applied().Index < id.CAIndex {
		return nil
	}
	if _, err := pki.OpenCA(b.CA, b.CAKey, id.secret); err != nil {
		return fmt.Errorf("%w: %s: %w", ErrIdentityDamaged, id.Path(FileSecret), err)
	}
	return nil
}

func (id *Identity) write() error {
	b, err := marshalChecked(id)
	if err != nil {
		return fmt.Errorf("write identity: %w", err)
	}
	return files.WriteFile(id.Path(fileMember), append(b, '\n'))
}

// fieldChecksum is the key of the CRC-32 that we add to small JSON files.
// Without it, a bit flip could silently change a number.
const fieldChecksum = "checksum"

// marshalChecked encodes the struct v as indented JSON with a checksum field.
func marshalChecked(v any) ([]byte, error) {
	var fields map[string]json.RawMessage
	text, err := json.Marshal(v)
	if err := cmp.Or(err, json.Unmarshal(text, &fields)); err != nil {
		return nil, err
	}
	fields[fieldChecksum] = checksumFields(fields)
	return json.MarshalIndent(fields, "", "  ")
}

// unmarshalChecked is like json.Unmarshal, but also verifies the checksum field
// if there is one.
func unmarshalChecked(text []byte, v any) error {
	var fields map[string]json.RawMessage
	if err := json.Unmarshal(text, &fields); err != nil {
		return err
	}
	sum, hasSum := fields[fieldChecksum]
	delete(fields, fieldChecksum)
	if hasSum && !bytes.Equal(sum, checksumFields(fields)) {
		return errors.New("checksum mismatch")
	}
	return json.Unmarshal(text, v)
}

func checksumFields(fields map[string]json.RawMessage) json.RawMessage {
	text, _ := json.Marshal(fields) // can't fail: the values are already valid JSON
	return fmt.Append(nil, crc32.ChecksumIEEE(text))
}

// SetCertificate replaces the member's certificate, starting with the next TLS
// handshake.
func (id *Identity) SetCertificate(der []byte) error { return id.credentials.SetCertificate(der) }

// SetCAs replaces the trusted CAs with the DER-encoded certificates in ders. at
// is the log index of the state they came from, and becomes the new CAIndex.
func (id *Identity) SetCAs(ders [][]byte, at uint64) error {
	// Save the index first, so that after a crash an older state can't
	// overwrite the new certificates.
	id.CAIndex = at
	if err := id.write(); err != nil {
		return err
	}
	return id.credentials.SetCAs(ders)
}

// CheckNoIdentity returns an error if the data directory dir already belongs to
// a member.
func CheckNoIdentity(dir string) error {
	if _, err := os.Stat(filepath.Join(IdentityDir(dir), fileMember)); err == nil {
		return fmt.Errorf("data directory %s already belongs to a member: "+
			"start that member, or rename the directory to start from scratch", dir)
	}
	return nil
}

// FileRestoring, in the data directory, marks a restore in progress. If a later
// restore finds it, the existing stores are known to be left over from a failed
// attempt and can be deleted.
const FileRestoring = "RESTORING"

// CheckUnused is like [CheckNoIdentity], but also rejects the remains of a
// failed restore. A new member would mistake their state for a corrupt copy of
// its own.
func CheckUnused(dir string) error {
	if err := CheckNoIdentity(dir); err != nil {
		return err
	}
	if _, err := os.Stat(filepath.Join(dir, FileRestoring)); err == nil {
		return fmt.Errorf("data directory %s contains an unfinished restore: "+
			`run "mailraft snapshot restore" again, or empty the directory to start from scratch`, dir)
	}
	return nil
}

// Create writes a new identity to the data directory dir, which must not belong
// to a member yet. contents maps filenames to data, and may hold any of the
// key, certificate, CA, FileSecret and FileFound. The member.json file is
// written last, so after an interrupted Create the directory still doesn't
// belong to a member.
//
// Create doesn't load the secret or credentials into id. Use [ReadIdentity] for
// that.
func (id *Identity) Create(dir string, contents map[string][]byte) error {
	id.dir = IdentityDir(dir)
	id.Layout = max(id.Layout, firstLayout)
	if err := CheckNoIdentity(dir); err != nil {
		return err
	}
	if err := os.MkdirAll(id.dir, 0o700); err != nil {
		return fmt.Errorf("create identity: %w", err)
	}
	// If an interrupted init left its founding command, a member that has joined
	// instead would use it to start a second Raft group.
	if err := os.Remove(id.Path(FileFound)); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("create identity: %w", err)
	}
	for _, name := range []string{enroll.FileKey, enroll.FileCert, enroll.FileCA, FileSecret, FileFound} {
		if b, ok := contents[name]; ok {
			if err := files.WriteFile(id.Path(name), b); err != nil {
				return err
			}
		}
	}
	return id.write()
}
