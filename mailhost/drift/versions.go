package drift

import (
	"maps"
	"regexp"
	"strconv"
	"strings"
)

// Dovecot 2.4 renamed most settings and changed the quota syntax, so comparing
// it with 2.3 would bury the real differences under hundreds of harmless ones.
// This file reduces an inventory to the items that mean the same thing in both
// versions.

// versionNeutral returns a copy of in without Dovecot's settings, and with each
// user's quota fields converted to a limit in bytes. Unlimited quotas are
// dropped, so that they compare equal to having no quota fields. Other kinds of
// items are unchanged.
func (in *Inventory) versionNeutral() *Inventory {
	kept := *in
	kept.Items = maps.Clone(in.Items)
	for name, item := range in.Items {
		switch item.Kind {
		case dovecotItem:
			delete(kept.Items, name)

		case quotaItem:
			bytes := parseStorageLimit(item.Value)
			item.Value = strconv.FormatUint(bytes, 10) + " bytes"
			// A size has no secrets to redact.
			item.Shown = item.Value
			kept.Items[name] = item
			if bytes == noLimit {
				delete(kept.Items, name)
			}
		}
	}
	return &kept
}

// storageLimit matches Dovecot 2.3's "quota_rule=*:storage=1G" and
// "quota_rule=*:bytes=1024", and 2.4's "quota_storage_size=1G". It captures the
// keyword (2.3 only), the number and the unit.
var storageLimit = regexp.MustCompile(`(?i)(?:=\*:(?:\S*:)?(storage|bytes)|storage_size)=(\d+) ?([BKMGT]?)`)

// noLimit is Dovecot's value for an unlimited quota.
const noLimit = 0

// parseStorageLimit returns the lowest mailbox-wide storage limit in a user's
// quota fields, in bytes, or noLimit if there is none.
func parseStorageLimit(fields string) (lowest uint64) {
	shifts := map[string]int{"K": 10, "M": 20, "G": 30, "T": 40}
	for _, match := range storageLimit.FindAllStringSubmatch(fields, -1) {
		keyword, digits, unit := match[1], match[2], strings.ToUpper(match[3])
		// A bare number means kilobytes after "storage=", and bytes in the other forms.
		if keyword == "storage" && unit == "" {
			unit = "K"
		}

		limit, _ := strconv.ParseUint(digits, 10, 64) // Dovecot rejects values that overflow
		limit <<= shifts[unit]
		if limit != noLimit && (lowest == noLimit || limit < lowest) {
			lowest = limit
		}
	}
	return lowest
}
