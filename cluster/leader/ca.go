package leader

import (
	"context"

	"mailraft/fsm/command"
	"mailraft/internal/mail/ops"
)

// useNewCA takes the middle step when an operator replaces the certificate authority (CA). First
// all members learn to trust the new CA. Only then may the new CA sign, because a
// member that does not trust it would refuse the new certificates. The last step, to stop trusting
// the old CA, is left to the operator, because its certificates are refused from then on.
func (d *duties) useNewCA(ctx context.Context) error {
	v := d.state.View()
	defer v.Close()
	b, _ := v.Boundary()
	if b.Rotation == nil || b.Rotation.NewCASigns {
		return nil
	}
	// Wait while a member does not trust the new CA yet. The pin is the hash that identifies this CA.
	if _, untrusted := v.BehindCA(ops.Use, b.Rotation.Pin); untrusted {
		return nil
	}
	a, err := d.propose(ctx, command.KindCA, command.CAChange{Op: ops.Use, Pin: b.Rotation.Pin})
	if err == nil && a.Refused == nil {
		d.log.Info("all members trust the new CA, now using it for signing", "pin", b.Rotation.Pin)
	}
	return err
}
