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

// ListScripts returns the user's Sieve scripts, or none if the user isn't allowed
// to have any. Dovecot omits an active script that's a plain file rather than a
// link into the script directory. It includes the site's default script if that
// has been given a name (sieve_default_name).
func (c Client) ListScripts(ctx context.Context) ([]Script, error) {
	scripts, err := readTable[Script](ctx, c, doveadm.Command{Name: "sieve list", Columns: "script active"})
	if doveadm.HasExitCode(err, doveadm.ExitNotFound) {
		return nil, nil
	}
	return scripts, err
}

// ReadScript returns the text of a Sieve script.
func (c Client) ReadScript(ctx context.Context, name string) ([]byte, error) {
	// As in HashContent, JSON could garble the text.
	out, err := c.execute(ctx, doveadm.Command{Name: "sieve get", Args: []string{"--", name}})
	_, text, _ := bytes.Cut(out, []byte("\n")) // the first line is a heading
	return text, err
}

// CopyScript copies a Sieve script to the mailbox that to accesses, and
// activates it there if s is active. It fails if the script doesn't compile.
func (c Client) CopyScript(ctx context.Context, s Script, to Client) error {
	text, err := c.ReadScript(ctx, s.Name)
	if err != nil {
		return err
	}

	args := []string{"--", s.Name}
	if s.Active != "" {
		args = append([]string{"-a"}, args...)
	}
	_, err = to.execute(ctx, doveadm.Command{Name: "sieve put", Args: args, Input: text})
	return err
}
