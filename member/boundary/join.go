package boundary

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"

	"mailraft/cluster/enroll"
	"mailraft/cluster/pki"
	"mailraft/fsm"
	"mailraft/internal/files"
	"mailraft/member/config"
	"mailraft/member/datadir"
)

// Join makes this data directory a member of the boundary that issued the token. The
// member at addr receives the token only after it has proved that it belongs to this
// boundary. It never receives the private key.
func Join(ctx context.Context, c config.Config, addr, tokenText string) (*datadir.Identity, error) {
	unlock, err := files.LockDir(c.Dir)
	if err != nil {
		return nil, err
	}
	defer unlock()
	// The request may replace a member, so it must not be sent in vain.
	if err := datadir.CheckUnused(c.Dir); err != nil {
		return nil, err
	}
	token, err := pki.ParseToken(tokenText)
	if err != nil {
		return nil, err
	}
	id, err := pendingIdentity(c)
	if err != nil {
		return nil, err
	}

	// The directory has no identity, so a key in it is from a command that was killed.
	enroll.ResumeJoin(datadir.IdentityDir(c.Dir))
	request := enroll.Request{Member: memberRow(&c, id.ID), Format: fsm.Format}
	a, err := enroll.Join(ctx, datadir.IdentityDir(c.Dir), addr, token, request)
	if err != nil {
		return nil, err
	}
	id.Boundary = a.Boundary
	id.CAIndex = a.Index
	id.Witness = a.Witness
	if err := id.Create(c.Dir, map[string][]byte{datadir.FileSecret: a.Secret}); err != nil {
		return nil, err
	}
	return id, os.Remove(id.Path(datadir.FilePending))
}

// IsWitnessToken reports whether a text is a well-formed token for a witness.
func IsWitnessToken(text string) bool {
	token, err := pki.ParseToken(text)
	return err == nil && token.Witness
}

// pendingIdentity returns the identity with which this data directory asks to join.
// It is saved, and stays the same if Join is repeated. If the answer to the first
// request was lost, the boundary has already added the member, and would reject a
// second one with the same name.
func pendingIdentity(c config.Config) (*datadir.Identity, error) {
	dir := datadir.IdentityDir(c.Dir)
	path := filepath.Join(dir, datadir.FilePending)
	saved := files.ReadState[*datadir.Identity](os.ReadFile, path)
	if saved != nil && saved.Name == c.Name {
		saved.Addr = c.Cluster.Advertise
		return saved, nil
	}

	id, err := newIdentity(c, "")
	if err != nil {
		return nil, err
	}

	b, err := json.Marshal(id)
	if err != nil {
		return nil, err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("create identity: %w", err)
	}
	return id, files.WriteFile(path, b)
}
