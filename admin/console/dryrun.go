package console

import (
	"crypto/sha256"
	"fmt"

	"mailraft/admin/api"
)

// dryRun is what the responses to all changes and their dry runs have in common.
type dryRun struct {
	api.Change
	Plan *api.Plan `json:"plan"`
}

// version identifies the state that a's preview was based on. A dialog sends it back,
// and we refuse the change if another dry run gives a different one. It's empty for a
// resubmission or activation, whose dialogs carry their own.
//
// It doesn't depend on a's fields, which can be edited without a new preview if
// JavaScript is off, or on the warnings' text, whose counts keep changing.
func (d *dryRun) version(a *action) string {
	if len(d.Items) == 0 {
		return ""
	}

	sum := sha256.New()
	for _, item := range d.Items {
		if item.From != "" {
			fmt.Fprintf(sum, "%q %q ", item.Name, item.From)
		}
	}
	if !a.HasChoices() {
		fmt.Fprint(sum, len(d.Warnings), d.NeedsConfirmation)
	}
	return fmt.Sprintf("%.8x", sum.Sum(nil))
}
