package hostconfig

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"strings"
	"time"

	"mailraft/internal/files"
	"mailraft/internal/system"
)

// A cron job that modifies mailboxes should only run on the server that has the
// active copy of the mail. This file implements the check behind "mailraft host
// is-active".
//
// Such jobs often run as the mail user, who can't read /etc/mailraft or use the
// Unix socket of the local member. So we query the member's HTTP health
// listener instead. It's already open to local users, and our firewall rules
// stop them from impersonating it.

// ActiveURLFile holds the health check URL for this server's database copy.
// It's world-readable.
const ActiveURLFile = "/var/lib/mailraft-active.url"

// activeTimeout only matters if the member hangs. Even a member that can't
// reach a quorum responds after one second.
const activeTimeout = 5 * time.Second

var (
	ErrNotConnected = errors.New(`this host is not a connected mailbox server; see "mailraft host connect"`)
	ErrMemberDown   = errors.New(`the local member isn't responding; see "systemctl status mailraft"`)
	ErrNoQuorum     = errors.New(`the local member has no quorum; see "mailraft status"`)
)

// WriteActiveURL writes ActiveURLFile, given the local member's HTTP port.
// s.Servers must include this server.
func (s Host) WriteActiveURL(httpPort string) error {
	url := fmt.Appendf(nil, "http://127.0.0.1:%s/active/%s/%s\n", httpPort, s.Database, s.Servers.Self().Copy)
	return files.WriteOwned(system.Path(ActiveURLFile), url, os.Geteuid(), os.Getegid(), 0o644)
}

// IsActive reports whether a quorum confirms that this server has the active
// copy and that users aren't being moved off it. It needs no privileges.
func IsActive(ctx context.Context) (bool, error) {
	url, err := system.ReadFile(ActiveURLFile)
	if errors.Is(err, fs.ErrNotExist) {
		return false, ErrNotConnected
	}
	if err != nil {
		return false, err
	}

	req, err := http.NewRequestWithContext(ctx, http.MethodGet, strings.TrimSpace(string(url)), nil)
	if err != nil {
		return false, fmt.Errorf(`read %s: %w; run "mailraft host reconfigure"`, ActiveURLFile, err)
	}
	client := http.Client{Timeout: activeTimeout}
	resp, err := client.Do(req)
	if err != nil {
		return false, fmt.Errorf("%w (%w)", ErrMemberDown, err)
	}
	defer resp.Body.Close()

	// Given a quorum, the member responds with 200 if the copy is active, 409
	// or 404 if it isn't, or if it mustn't be used at the moment.
	if resp.StatusCode == http.StatusServiceUnavailable {
		return false, ErrNoQuorum
	}
	return resp.StatusCode == http.StatusOK, nil
}
