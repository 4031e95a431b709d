package scheduler

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/rpc"
	"strconv"
	"time"

	"mailraft/internal/files"
	"mailraft/mailhost/sshlink"
	"mailraft/mailhost/statedir"
)

// Both servers need the list of folders that are purged outside of Dovecot.
// They exchange their lists in a greeting, which the driver sends on every new
// connection, and either server sends when an administrator changes the list.
// The newer list wins, so a replaced server gets it back from the survivor.
//
// Only the driver is configured with the details of the pair, so its greeting
// also tells the follower the driver's address and the name of the follower's
// copy.
//
// The replication service and the administrator's commands, which run in a
// separate process, both use Control for this. They share the state through
// files, so the service picks up a new list without being told.

// These files in each server's state directory store a knownPeer and a PurgeList.
const peerFile, purgeListFile = "peer", "cleaned"

// knownPeer describes the other server. The driver writes it to peerFile from
// its configuration at startup, and the follower does so when it's greeted.
type knownPeer struct {
	Addr     string `json:"Addr"` // HOST:PORT of its doveadm port; its SSH server listens one port higher
	IsDriver bool   `json:"IsDriver"`
	// Follower names the follower's database copy, and is the same on both
	// servers. The follower needs it to ask the cluster about activations by
	// itself (see follower.go).
	Follower CopyID `json:"Follower"`
}

// PurgeList names the folders whose files are deleted outside of Dovecot, for
// example by a cron job that removes old spam. It applies to all users.
type PurgeList struct {
	Folders []string `json:"Folders"`
	Version int64    `json:"Version"` // Unix time of the change in nanoseconds, adjusted so that it always increases
}

// Greeting is the RPC request in which one server introduces itself to the
// other. IsDriver says whether the sender is the driver, Cleaned is the
// sender's purge list, and Follower is as in knownPeer. The field names are
// part of the protocol, so they can't be changed.
type Greeting struct {
	IsDriver bool
	Port     int // the sender's doveadm port
	Cleaned  PurgeList
	Follower CopyID
}

// PurgedFolders returns the folders in which a message that disappears is
// treated as deleted rather than lost.
func (c Control) PurgedFolders() []string {
	return statedir.Load[PurgeList](c.stateDir, purgeListFile).Folders
}

// SetPurgedFolders replaces the list of purged folders on both servers. If the
// other server is unreachable, it returns an error, but the change takes effect
// locally and is propagated when that server reconnects.
func (c Control) SetPurgedFolders(ctx context.Context, names []string) error {
	other, err := c.loadPeer()
	if err != nil {
		return err
	}

	version := max(time.Now().UnixNano(), statedir.Load[PurgeList](c.stateDir, purgeListFile).Version+1)
	if err := c.mergePurgeList(PurgeList{Folders: names, Version: version}); err != nil {
		return err
	}
	if err := c.greet(ctx, other); err != nil {
		return fmt.Errorf("the list has only been updated on this server so far: %w", err)
	}
	return nil
}

// greet sends a Greeting to the other server. Afterwards, both have the newer
// of their two purge lists.
func (c Control) greet(ctx context.Context, other knownPeer) error {
	ctx, cancel := context.WithTimeout(ctx, restartTimeout)
	defer cancel()

	var theirs PurgeList
	own := Greeting{IsDriver: !other.IsDriver, Port: c.link.Port.Number, Cleaned: statedir.Load[PurgeList](c.stateDir, purgeListFile)}
	own.Follower = other.Follower
	if err := c.callPeer(ctx, other, "Greet", own, &theirs); err != nil {
		return err
	}
	return c.mergePurgeList(theirs)
}

// mergePurgeList stores list if it's newer than this server's.
func (c Control) mergePurgeList(list PurgeList) error {
	if list.Version <= statedir.Load[PurgeList](c.stateDir, purgeListFile).Version {
		return nil
	}
	return statedir.Store(c.stateDir, purgeListFile, list)
}

// loadPeer returns the saved description of the other server. Load returns the
// zero value on any error, so we can't tell a missing file from one that we
// aren't allowed to read.
func (c Control) loadPeer() (knownPeer, error) {
	other := statedir.Load[knownPeer](c.stateDir, peerFile)
	if other.Addr == "" {
		return other, errors.New("this command must be run as root, after the two servers have connected at least once; " +
			`see "mailraft status"`)
	}
	return other, nil
}

// callPeer calls a method of peerCalls on the other server, over a new SSH connection.
func (c Control) callPeer(ctx context.Context, other knownPeer, method string, request, resp any) error {
	err := c.link.Call(ctx, other.Addr, ControlService+"."+method, request, resp)
	if err != nil && !errors.As(err, new(rpc.ServerError)) {
		return fmt.Errorf("cannot reach the other server: %w; check that it is running mailraft-host "+
			"and that its firewall allows connections from this server", err)
	}
	return err
}

// ServePeer serves the other server's admin requests and greetings on channel.
// from is that server's address, without a port. Running calls are canceled if
// it disconnects.
func (c Control) ServePeer(ctx context.Context, channel io.ReadWriteCloser, from string) {
	ctx, cancel := context.WithCancel(ctx)
	sshlink.ServeCalls(channel, ControlService, peerCalls{executor: executor{ctx: ctx, execute: c.execute}, control: c, from: from}, cancel)
}

// peerCalls implements the RPC methods available to the other server. The
// embedded executor handles admin requests.
type peerCalls struct {
	executor
	control Control
	from    string
}

// Greet handles the other server's greeting. It responds in own with the purge
// list that this server had before, and keeps the newer of the two. If the
// sender is the driver, Greet also saves the driver's address and the
// follower's copy name in peerFile.
func (p peerCalls) Greet(g Greeting, own *PurgeList) error {
	dir := p.control.stateDir
	err := files.MakeDir(string(dir))
	if err == nil && g.IsDriver {
		driver := knownPeer{Addr: net.JoinHostPort(p.from, strconv.Itoa(g.Port)), IsDriver: true, Follower: g.Follower}
		err = statedir.Store(dir, peerFile, driver)
	}

	*own = statedir.Load[PurgeList](dir, purgeListFile)
	return errors.Join(err, p.control.mergePurgeList(g.Cleaned))
}
