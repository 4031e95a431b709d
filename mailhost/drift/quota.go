package drift

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/dovecot"
)

// Identical userdb fields don't guarantee identical quotas. In Dovecot 2.4, for
// example, a size in the quota section overrides the user's. This file
// therefore queries both servers for the limits they actually enforce. Each
// query starts a process and may scan a whole mailbox, so we only check one
// user for each distinct set of quota fields.

const (
	// maxSample is the most users we query in one comparison.
	maxSample = 20
	// quotaTimeout applies to each user, so that a full sample finishes within
	// inventoryTimeout.
	quotaTimeout = inventoryTimeout / maxSample
)

// chooseSample returns one user for each distinct set of quota fields, up to
// maxSample in total. It only picks users who are enabled and have a mailbox
// (Inventory.Stored) on both servers, and skips those whose quota fields are
// among the differences already found.
func chooseSample(own, other *Inventory, found []Difference) (users []string) {
	differs := map[string]bool{}
	for _, d := range found {
		differs[d.Name] = true
	}

	isStoredOnPeer, hasSampleFor := makeSet(other.Stored), map[[2]string]bool{}
	for _, user := range slices.Sorted(slices.Values(own.Stored)) {
		// An inventory has items named "user NAME" and "quota for NAME". The
		// two servers' quota fields can be unequal without counting as a
		// difference, for example if they're in another order, so we group
		// users by both.
		quotaItemName := "quota for " + user
		fields := [2]string{own.Items[quotaItemName].Value, other.Items[quotaItemName].Value}
		isEnabledOnBoth := isPresent(own.Items["user "+user]) && isPresent(other.Items["user "+user])
		if isEnabledOnBoth && isStoredOnPeer[user] && !differs[quotaItemName] && !hasSampleFor[fields] {
			users, hasSampleFor[fields] = append(users, user), true
		}
	}
	return users[:min(len(users), maxSample)]
}

// compareLimits returns the differences in the quotas that the two servers
// enforce for users. own and other are passed by value because it replaces
// their items with those quotas. diffInventories needs their other fields, such
// as the list of accepted differences.
func (s *Server) compareLimits(ctx context.Context, peer Peer, own, other Inventory, users []string) ([]Difference, error) {
	if len(users) == 0 {
		return nil, nil
	}

	var err error
	other.Items = nil // gob would merge the response into the existing map
	own.Items, err = s.readLimits(ctx, users)
	if err := errors.Join(err, s.callPeer(ctx, peer, "Drift.ReadLimits", users, &other.Items)); err != nil {
		return nil, err
	}

	// A user is missing from one side if doveadm failed or timed out there.
	// Don't report that as a difference, because the replication service
	// already reports slow and damaged mailboxes.
	isIncomplete := func(d Difference) bool { return !isPresent(own.Items[d.Name]) || !isPresent(other.Items[d.Name]) }
	return slices.DeleteFunc(diffInventories(&own, &other, peer.IsFirst), isIncomplete), nil
}

// readLocalLimits returns the quota that the local Dovecot enforces for each
// user. Users for whom doveadm fails are omitted. It's the value of
// Server.readLimits, except in tests.
func readLocalLimits(ctx context.Context, users []string) (map[string]Item, error) {
	l, err := dovecot.ReadLayout(ctx, doveadm.Server{})
	if err != nil {
		return nil, redactedCommandError("doveconf -n")
	}

	items := map[string]Item{}
	for _, user := range users {
		if limit, err := readLimit(ctx, l, user); err == nil {
			items["enforced quota for "+user] = Item{Kind: crossVersionItem, Value: limit, Shown: limit}
		}
	}
	return items, nil
}

// readLimit returns user's quota limits in a form that doesn't depend on the
// Dovecot version.
func readLimit(ctx context.Context, l dovecot.Layout, user string) (string, error) {
	if !l.HasQuotaPlugin {
		return "no quota in mail_plugins", nil
	}

	ctx, cancel := context.WithTimeout(ctx, quotaTimeout)
	defer cancel()
	out, err := l.Server().Doveadm(ctx, "-f", "json", "quota", "get", "-u", user)
	if err != nil {
		return "", redactedCommandError("doveadm quota get -u " + user)
	}
	return formatLimits(out)
}

// formatLimits summarizes the limits in the JSON output of "doveadm quota get",
// ignoring quota root names and current usage.
func formatLimits(out []byte) (string, error) {
	var rows []struct {
		Type  string `json:"type"`
		Limit string `json:"limit"`
	}
	if err := json.Unmarshal(out, &rows); err != nil {
		return "", fmt.Errorf("parse doveadm output: %w", err)
	}

	var limits []string
	units := map[string]string{"STORAGE": " KiB", "MESSAGE": " messages"}
	for _, r := range rows {
		if n, _ := strconv.Atoi(r.Limit); n != noLimit { // "-" also means unlimited, and parses as 0, which is noLimit
			limits = append(limits, r.Limit+units[r.Type])
		}
	}
	slices.Sort(limits)
	return cmp.Or(strings.Join(limits, ", "), "unlimited"), nil
}
