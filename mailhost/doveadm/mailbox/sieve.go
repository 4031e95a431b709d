package mailbox

import (
	"bytes"
	"context"

	"mailraft/mailhost/doveadm"
)

// Script is one of a user's Sieve scripts.
type Script struct {
	Name   string `json:"script"`
	Active string `json:"active"` // empty unless it's the script that filters the user's mail
}

// ListScripts returns the user's Sieve scripts. Dovecot omits an active script
// that's a plain file rather than a link into the script directory.
func (c Client) ListScripts(ctx context.Context) ([]Script, error) {
	return readTable[Script](ctx, c, doveadm.Command{Name: "sieve list", Columns: "script active"})
}

// CopyScript copies a Sieve script to the mailbox that to accesses, and
// activates it there if s is active. It fails if the script doesn't compile.
func (c Client) CopyScript(ctx context.Context, s Script, to Client) error {
	// As in HashContent, JSON could garble the text.
	out, err := c.execute(ctx, doveadm.Command{Name: "sieve get", Args: []string{"--", s.Name}})
	if err != nil {
		return err
	}
	_, text, _ := bytes.Cut(out, []byte("\n")) // the first line is a heading

	args := []string{"--", s.Name}
	if s.Active != "" {
		args = append([]string{"-a"}, args...)
	}
	_, err = to.execute(ctx, doveadm.Command{Name: "sieve put", Args: args, Input: text})
	return err
}
