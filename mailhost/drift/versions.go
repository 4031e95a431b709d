package drift

import (
	"maps"
	"regexp"
	"strconv"
	"strings"
)

// Dovecot 2.4 has renamed most settings, and writes quotas in another way. A comparison with 2.3 would list hundreds of
// harmless differences, and hide the real ones. This file reduces an inventory to the items that mean the same in both versions.

// keepComparable returns the inventory without the settings of Dovecot, and with each quota as its limit in bytes.
func (in *Inventory) keepComparable() *Inventory {
	kept := *in
	kept.Items = maps.Clone(in.Items)
	for name, item := range in.Items {
		switch item.Kind {
		case dovecotItem:
			delete(kept.Items, name)

		case quotaItem:
			bytes := parseStorageLimit(item.Value)
			item.Value = strconv.FormatUint(bytes, 10) + " bytes"
			item.Shown = item.Value
			kept.Items[name] = item
			if bytes == noLimit {
				delete(kept.Items, name)
			}
		}
	}
	return &kept
}

// storageLimit matches "quota_rule=*:storage=1G" and "quota_rule=*:bytes=1024" of 2.3, and "quota_storage_size=1G" of 2.4.
var storageLimit = regexp.MustCompile(`(?i)(?:=\*:(?:\S*:)?(storage|bytes)|storage_size)=(\d+) ?([BKMGT]?)`)

// noLimit is how Dovecot writes a quota without a limit.
const noLimit = 0

// parseStorageLimit returns the lowest limit for a whole mailbox in the fields of a user, in bytes, or noLimit.
func parseStorageLimit(fields string) (lowest uint64) {
	shifts := map[string]int{"K": 10, "M": 20, "G": 30, "T": 40}
	for _, match := range storageLimit.FindAllStringSubmatch(fields, -1) {
		keyword, digits, unit := match[1], match[2], strings.ToUpper(match[3])
		if keyword == "storage" && unit == "" {
			unit = "K"
		}

		limit, _ := strconv.ParseUint(digits, 10, 64) // Dovecot refuses a larger number
		limit <<= shifts[unit]
		if limit != noLimit && (lowest == noLimit || limit < lowest) {
			lowest = limit
		}
	}
	return lowest
}
