package remote

import (
	"context"
	"fmt"

	"mailraft/internal/directory"
)

// Probe checks whether a server could take mail now, without sending any, so that health checks
// notice a dead server even while no mail flows. It implements deliver.Prober.
//
// Probe opens a new connection, waits for the greeting, and sends LHLO (RFC 2033 §4.1) or EHLO
// (RFC 5321 §4.1.1.1), and QUIT. It tries TLS only if that is required, because otherwise mail
// is delivered without it, too.
func (t *Transport) Probe(ctx context.Context, addr string) error {
	to, err := t.target(addr)
	if err != nil {
		return fmt.Errorf("probe: %w", err)
	}
	s, err := t.connect(ctx, to, to.hop.Policy() >= directory.TLSRequired && !to.hop.Implicit())
	if err != nil {
		if ctx.Err() != nil {
			err = fmt.Errorf("no reply in time: %w", err)
		}
		return fmt.Errorf("probe %s: %w", addr, err)
	}
	stop := context.AfterFunc(ctx, func() { s.conn.Close() })
	defer stop()
	s.quit() // the server has answered, so the reply to QUIT does not matter
	return nil
}
