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

// Both servers must know where the other one is, and which folders the site has declared as cleaned. So the driver greets its peer
// on each new connection, and so does a command that changes the declaration. The declaration is a last-writer-wins register, which
// a replaced server gets back from the survivor.

const peerFile, cleanedFile = "peer", "cleaned"

// knownPeer is the content of peerFile.
type knownPeer struct {
	Addr     string `json:"Addr"` // HOST:PORT of its doveadm port
	IsDriver bool   `json:"IsDriver"`
	Follower CopyID `json:"Follower"`
}

// Declaration names the folders whose files a job of the site deletes, such as old spam. It applies to all users.
type Declaration struct {
	Folders []string `json:"Folders"`
	Version int64    `json:"Version"` // the Unix time of the change in nanoseconds, or more if the clocks differ
}

// Greeting is what a server tells its peer.
type Greeting struct {
	IsDriver bool
	Port     int // of the sender's doveadm
	Cleaned  Declaration
	Follower CopyID
}

// CleanedFolders returns the folders in which a message that vanishes counts as deleted.
func (c Control) CleanedFolders() []string {
	return statedir.Load[Declaration](c.files, cleanedFile).Folders
}

// SetCleanedFolders replaces that list on both servers. If the other one is down, it gets the list when it returns.
func (c Control) SetCleanedFolders(ctx context.Context, names []string) error {
	other, err := c.findPeer()
	if err != nil {
		return err
	}

	version := max(time.Now().UnixNano(), statedir.Load[Declaration](c.files, cleanedFile).Version+1)
	if err := c.mergeCleaned(Declaration{Folders: names, Version: version}); err != nil {
		return err
	}
	if err := c.greet(ctx, other); err != nil {
		return fmt.Errorf("the list has only been updated on this server so far: %w", err)
	}
	return nil
}

func (c Control) greet(ctx context.Context, other knownPeer) error {
	ctx, cancel := context.WithTimeout(ctx, restartTime)
	defer cancel()

	var theirs Declaration
	own := Greeting{IsDriver: !other.IsDriver, Port: c.link.Port.Number, Cleaned: statedir.Load[Declaration](c.files, cleanedFile)}
	own.Follower = other.Follower
	if err := c.callPeer(ctx, other, "Greet", own, &theirs); err != nil {
		return err
	}
	return c.mergeCleaned(theirs)
}

func (c Control) mergeCleaned(d Declaration) error {
	if d.Version <= statedir.Load[Declaration](c.files, cleanedFile).Version {
		return nil
	}
	return statedir.Store(c.files, cleanedFile, d)
}

func (c Control) findPeer() (knownPeer, error) {
	other := statedir.Load[knownPeer](c.files, peerFile)
	if other.Addr == "" {
		return other, errors.New("this command must be run as root, after the two servers have connected at least once; " +
			`see "mailraft status"`)
	}
	return other, nil
}

func (c Control) callPeer(ctx context.Context, other knownPeer, method string, request, reply any) error {
	err := c.link.Call(ctx, other.Addr, ControlService+"."+method, request, reply)
	if err != nil && !errors.As(err, new(rpc.ServerError)) {
		return fmt.Errorf("cannot reach the other server: %w; check that it is running mailraft-host "+
			"and that its firewall allows connections from this server", err)
	}
	return err
}

// ServePeer answers the orders and greetings that the other server sends from an address.
func (c Control) ServePeer(ctx context.Context, channel io.ReadWriteCloser, from string) {
	ctx, cancel := context.WithCancel(ctx)
	sshlink.ServeCalls(channel, ControlService, peerCalls{executor: executor{ctx: ctx, execute: c.execute}, control: c, from: from}, cancel)
}

// peerCalls has the methods that the other server calls.
type peerCalls struct {
	executor
	control Control
	from    string
}

// Greet stores what the other server tells, and replies with the declaration of this one.
func (p peerCalls) Greet(g Greeting, own *Declaration) error {
	dir := p.control.files
	err := files.MakeDir(string(dir))
	if err == nil && g.IsDriver {
		driver := knownPeer{Addr: net.JoinHostPort(p.from, strconv.Itoa(g.Port)), IsDriver: true, Follower: g.Follower}
		err = statedir.Store(dir, peerFile, driver)
	}

	*own = statedir.Load[Declaration](dir, cleanedFile)
	return errors.Join(err, p.control.mergeCleaned(g.Cleaned))
}
