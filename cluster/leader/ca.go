package leader

import (
	"context"

	"mailraft/fsm/command"
	"mailraft/internal/mail/ops"
)

// useNewCA lets the new certificate authority sign as soon as all members and
// front ends trust it. An operator decides when the old one is no longer
// trusted, because certificates that it signed are refused from then on.
func (d *Duties) useNewCA(ctx context.Context, term uint64) error {
	v := d.state.View()
	defer v.Close()
	b, _ := v.Boundary()
	if b.Rotation == nil || b.Rotation.NewCASigns {
		return nil
	}
	if _, untrusted := v.BehindCA(ops.Use, b.Rotation.Pin); untrusted {
		return nil
	}
	a, err := d.propose(ctx, term, command.KindCA, command.CAChange{Op: ops.Use, Pin: b.Rotation.Pin})
	if err == nil && a.Refused == nil {
		d.log.Info("all members and front ends trust the new CA, it signs from now on", "pin", b.Rotation.Pin)
	}
	return err
}
