package leader

import (
	"context"

	"mailraft/fsm/command"
	"mailraft/internal/mail/ops"
)

// useNewCA performs the second of the three steps in rotating the certificate
// authority (CA):
//
//  1. Every member starts trusting the new CA.
//  2. The new CA starts signing. This has to wait for step 1, or some members
//     would reject the new certificates.
//  3. The old CA is dropped. That invalidates its certificates, so it's left to
//     the administrator.
func (d *duties) useNewCA(ctx context.Context) error {
	v := d.state.View()
	defer v.Close()
	boundary, _ := v.Boundary()
	if boundary.Rotation == nil || boundary.Rotation.NewCASigns {
		return nil
	}
	// Wait until every member trusts the new CA.
	if _, isAnyBehind := v.MemberBehindCA(ops.Use, boundary.Rotation.Pin); isAnyBehind {
		return nil
	}
	result, err := d.propose(ctx, command.KindCA, command.CAChange{Op: ops.Use, Pin: boundary.Rotation.Pin})
	if err == nil && result.Rejected == nil {
		d.log.Info("all members trust the new CA, now using it for signing", "pin", boundary.Rotation.Pin)
	}
	return err
}
