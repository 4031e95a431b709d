package replication

import "context"

// Some quota backends, such as dict, keep a running total outside the mail
// directory. It doesn't go down when files are lost or archived, and doesn't
// follow transfers that ignore the quota. A repair could therefore count the
// user's mail twice, and new mail would bounce.
//
// A repair first notes in the checkpoint that the total will be wrong, so that
// a later job recalculates it if this one can't.

// invalidateQuota must be called before making server s's quota usage wrong.
func (j *job) invalidateQuota(s Side) error {
	if !j.HasQuotaPlugin {
		return nil
	}
	j.checkpoint.setStaleQuota(s, true)
	return j.save()
}

// recalculateQuotas corrects the usage wherever it has been invalidated. A
// failure is only logged, because it's no reason to stop replicating.
func (j *job) recalculateQuotas(ctx context.Context) {
	for _, s := range BothSides {
		if !j.checkpoint.HasStaleQuota[s] {
			continue
		}

		err := j.clientOn(s).RecalculateQuota(ctx, j.SharedQuotaRoots)
		if err == nil {
			j.checkpoint.setStaleQuota(s, false)
			err = j.save()
		}
		if err != nil && ctx.Err() == nil {
			j.Logger.Warn("cannot recalculate quota usage after a repair, will retry",
				"mailbox", j.user, "server", j.hostname(s), "error", err)
		}
	}
}
