package doveadm

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"time"
)

// The first login after an activation raises the UIDs of all folders. MailboxScript would start doveadm for each folder, which
// takes a minute for a thousand. A connection to the doveadm server is many times faster, but only root may open it.
//
// So the work is divided. The script runs as the user, locks the home, and keeps the marker. Root raises the folders meanwhile.
// They exchange one line in each direction:
//
//	script: BLOCK GUID...   these folders are raised already
//	root:   done            all folders are raised, or:
//	root:   begun GUID...   only these were added, and the script must raise the rest
//
// The user can control the script. So no word of its request reaches Dovecot, and a false request can only leave folders out.

const (
	blockSize  = 1 << 16
	blocksMax  = 1<<16 - 1 // UIDs have 32 bits
	requestMax = 1 << 20   // bytes, enough for 30,000 folders

	// scriptTime is how long Dovecot waits for a post-login script. Root stops after raiseTime, so that the script can still record
	// the raised folders. Otherwise each login on an overloaded server would begin anew.
	scriptTime, raiseTime = time.Minute, 50 * time.Second

	// Dovecot reads the list of folders for each command. So a mailbox with more than shareMin folders gets further connections.
	connectionsMax, shareMin = 3, 100
)

// Raise is root's part in raising the UIDs of one mailbox.
type Raise struct {
	Socket   string // of the doveadm server
	User     string
	Block    uint64   // the first block of UIDs that this server may use
	Patterns []string // match the user's own folders
	Expunged string   // the folder for deleted mail, which only the script creates
}

// Assist runs the user's part of the script, and answers its request. It returns an error only if the script cannot be started.
func (r Raise) Assist(ctx context.Context, command []string) error {
	ctx, cancel := context.WithTimeout(ctx, scriptTime)
	defer cancel()
	raising, stopRaising := context.WithTimeout(ctx, raiseTime)
	defer stopRaising()

	script := exec.CommandContext(ctx, command[0], command[1:]...)
	script.Stderr = os.Stderr
	requests, err := script.StdoutPipe()
	if err != nil {
		return err
	}
	replies, err := script.StdinPipe()
	if err != nil {
		return err
	}
	if err := script.Start(); err != nil {
		return err
	}

	// Another process of the user may keep the pipes open. Wait closes our ends, so that process cannot hold us.
	go func() {
		defer replies.Close()
		if request, err := bufio.NewReader(io.LimitReader(requests, requestMax)).ReadString('\n'); err == nil {
			fmt.Fprintln(replies, r.answer(raising, request))
		}
	}()
	_ = script.Wait() // the script logs its own failure
	return nil
}

// counters describes a folder before it is raised.
type counters struct {
	Mailbox, GUID          string
	UIDNext, HighestModSeq uint64 `json:",string"`
}

// answer raises the folders that a request does not name, and returns the reply. Dovecot logs the failures.
func (r Raise) answer(ctx context.Context, request string) string {
	block, raisedBefore, _ := strings.Cut(request, " ")
	isOneUser := r.User != "" && !strings.ContainsAny(r.User, "*?")
	if block != fmt.Sprint(r.Block) || !isOneUser {
		return "begun"
	}

	const fields = "uidnext highestmodseq guid"
	server := &pool{socket: r.Socket, idle: make(chan *connection, connectionsMax)}
	list := Command{Name: "mailbox status", User: r.User, Columns: "mailbox " + fields, SkipsNonFolders: true}
	list.Args = append([]string{"--", fields}, r.Patterns...)
	var folders []counters
	if o := server.execute(ctx, list); o == nil || o.Failure != "" || json.Unmarshal(o.Output, &folders) != nil {
		return "begun"
	}

	// A second raise would use up further blocks.
	hasExpunged := slices.ContainsFunc(folders, func(f counters) bool { return f.Mailbox == r.Expunged })
	folders = slices.DeleteFunc(folders, func(f counters) bool { return strings.Contains(raisedBefore, f.GUID) })
	raised := r.raiseFolders(ctx, server, folders)

	if !hasExpunged || len(raised) < len(folders) {
		return "begun " + strings.Join(raised, " ")
	}
	return "done"
}

// raiseFolders returns the GUIDs of the folders that it has raised.
func (r Raise) raiseFolders(ctx context.Context, server *pool, folders []counters) (raised []string) {
	var mu sync.Mutex
	var running sync.WaitGroup
	for share := range slices.Chunk(folders, max(len(folders)/connectionsMax+1, shareMin)) {
		running.Go(func() {
			for _, f := range share {
				if ctx.Err() == nil && r.raiseFolder(ctx, server, f) {
					mu.Lock()
					raised = append(raised, f.GUID)
					mu.Unlock()
				}
			}
		})
	}
	running.Wait()
	return raised
}

// raiseFolder raises a folder to this server's next block that is half a block away, and reports whether that has succeeded.
// It must compute the same values as raise_folder in the script.
func (r Raise) raiseFolder(ctx context.Context, server *pool, f counters) bool {
	target := max((f.UIDNext+blockSize/2)/blockSize+1, r.Block)
	target += (target + r.Block) % 2 // the blocks of the two servers alternate
	if target >= blocksMax {
		return false
	}

	modSeq := max(f.HighestModSeq+1<<32, r.Block<<32)
	args := []string{"--min-next-uid", fmt.Sprint(target * blockSize), "--min-highest-modseq", fmt.Sprint(modSeq), "--", f.Mailbox}
	o := server.execute(ctx, Command{Name: "mailbox update", User: r.User, Args: args})
	return o != nil && o.Failure == ""
}
