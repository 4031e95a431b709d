package drift

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"slices"

	"mailraft/mailhost/configfile"
)

// This file compares configuration files, such as maps and DKIM keys, and
// copies them from the peer on request.
//
// Files are deliberately left out of [Server.Compare] and have their own RPCs.
// Differences that Compare reports can hold up an automatic switchover or
// failback, and an updated blocklist or an unreadable file must not turn a
// reboot into an outage.

// FileDifference is a file that differs between the servers. Name is its path.
// OwnState and OtherState classify it on this server and the peer, for example
// as missing, edited or a package default. Own and Other describe those states
// for display, except that Other is "different contents" if the states are
// equal.
type FileDifference struct {
	Difference
	OwnState, OtherState configfile.State
	// These are set if the configfile.Entry of either version has them.
	IsSecret, IsDKIM, HasOurRules bool

	ownDigest, otherDigest [sha256.Size]byte
}

// FileInventory is the response to the ScanFiles RPC.
type FileInventory struct {
	Files    configfile.Inventory
	Accepted []string // IDs of the differences that an admin has chosen to ignore
}

// ScanFiles takes an inventory of this host's configuration files.
func (o *rpcService) ScanFiles(_ struct{}, reply *FileInventory) (err error) {
	*reply, err = o.server.takeFileInventory(o.ctx)
	return err
}

// ExportFiles returns the contents of the files whose paths are the keys of
// digests. It fails if a file no longer has the given digest.
func (o *rpcService) ExportFiles(digests map[string][sha256.Size]byte, reply *[]configfile.File) error {
	in, err := o.server.takeFileInventory(o.ctx)
	if err != nil {
		return err
	}

	for _, name := range slices.Sorted(maps.Keys(digests)) {
		f, err := in.Files.Export(name, digests[name])
		if err != nil {
			return err
		}
		*reply = append(*reply, f)
	}
	return nil
}

func (s *Server) takeFileInventory(ctx context.Context) (FileInventory, error) {
	ctx, cancel := context.WithTimeout(ctx, inventoryTimeout)
	defer cancel()

	in, scanErr := s.scanFiles(ctx)
	accepted, err := s.readAccepted()
	return FileInventory{Files: in, Accepted: accepted}, errors.Join(scanErr, err)
}

// CompareFiles returns the files that differ, including accepted ones, and the
// paths that may differ because they couldn't be read. Both are sorted by path.
func (s *Server) CompareFiles(ctx context.Context, peer Peer) (_ []FileDifference, unverified []string, _ error) {
	var other FileInventory
	if err := s.callPeer(ctx, peer, "Drift.ScanFiles", struct{}{}, &other); err != nil {
		return nil, nil, err
	}
	own, err := s.takeFileInventory(ctx)
	if err != nil {
		return nil, nil, err
	}
	return diffFiles(own, other, peer.IsFirst), listUnverified(own.Files, other.Files), nil
}

// listUnverified returns the tables, keys and directories that are behind a
// symlink on one server, unless diffFiles already reports them. Other symlinks
// are left out, since stock installations have several.
func listUnverified(own, other configfile.Inventory) (paths []string) {
	for _, pair := range [][2]configfile.Inventory{{own, other}, {other, own}} {
		here, there := pair[0], pair[1]
		for name, entry := range here.Entries {
			isUnread := entry.State == configfile.Special && here.Names(name)
			if isUnread && there.Entry(name).State != configfile.Custom && !there.Excludes(name) {
				paths = append(paths, name)
			}
		}
	}
	slices.Sort(paths)
	return slices.Compact(paths)
}

// diffFiles returns the files whose contents differ, sorted by path. A file
// that's missing, out of scope or not a regular file has a zero Digest, so the
// result includes files that only one server has.
//
// A file is only compared if it's Custom on at least one server. Either server
// can exclude it.
//
// See differenceID for isOtherFirst.
func diffFiles(own, other FileInventory, isOtherFirst bool) (differences []FileDifference) {
	accepted := makeSet(slices.Concat(own.Accepted, other.Accepted))
	names := slices.AppendSeq(slices.Collect(maps.Keys(own.Files.Entries)), maps.Keys(other.Files.Entries))
	slices.Sort(names)

	for _, name := range slices.Compact(names) {
		a, b := own.Files.Entry(name), other.Files.Entry(name)
		isCustom := a.State == configfile.Custom || b.State == configfile.Custom
		if a.Digest == b.Digest || !isCustom || own.Files.Excludes(name) || other.Files.Excludes(name) {
			continue
		}

		d := Difference{Name: name, Own: a.State.String(), Other: b.State.String()}
		if a.State == b.State {
			d.Other = "different contents"
		}
		d.id = differenceID(name, string(a.Digest[:]), string(b.Digest[:]), isOtherFirst)
		d.IsAccepted = accepted[d.id]

		differences = append(differences, FileDifference{
			Difference: d, OwnState: a.State, OtherState: b.State,
			IsSecret: a.IsSecret || b.IsSecret, IsDKIM: a.IsDKIM || b.IsDKIM, HasOurRules: a.HasOurRules || b.HasOurRules,
			ownDigest: a.Digest, otherDigest: b.Digest,
		})
	}
	return differences
}

// PullFiles installs the peer's version of the chosen files and reloads the
// affected services. It returns the subdirectory of backupDir that holds the
// replaced files.
//
// It never deletes a file. It fails without changing anything if a chosen file
// has been edited on either server since CompareFiles, or if the peer's version
// is neither Custom nor a PackageDefault.
func (s *Server) PullFiles(ctx context.Context, peer Peer, chosen []FileDifference, backupDir string) (backup string, err error) {
	own, err := s.scanFiles(ctx)
	if err != nil {
		return "", err
	}

	digests := map[string][sha256.Size]byte{}
	for _, d := range chosen {
		if own.Entry(d.Name).Digest != d.ownDigest {
			return "", fmt.Errorf("%s has just changed; run the command again", d.Name)
		}
		digests[d.Name] = d.otherDigest
	}

	var incoming []configfile.File
	if err := s.callPeer(ctx, peer, "Drift.ExportFiles", digests, &incoming); err != nil {
		return "", err
	}
	return own.Install(ctx, incoming, backupDir)
}
