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

// Equal fields in the user databases do not make equal quotas. In Dovecot 2.4, for example, a size inside the section "quota"
// outranks that of the user. So this file asks both Dovecots for the limits that they enforce. Each answer costs a process, and
// may count a whole mailbox, so one user stands for all who have the same fields.

const (
	sampleMax    = 20
	quotaTimeout = inventoryTimeout / sampleMax
)

// chooseSample returns one copied user of each distinct quota. It skips the users whose fields already make a difference.
func chooseSample(own, other *Inventory, known []Difference) (users []string) {
	differs := map[string]bool{}
	for _, d := range known {
		differs[d.Name] = true
	}

	isCopied, isChosen := makeSet(other.Stored), map[[2]string]bool{}
	for _, user := range slices.Sorted(slices.Values(own.Stored)) {
		name := "quota for " + user
		fields := [2]string{own.Items[name].Value, other.Items[name].Value}
		isKnown := isPresent(own.Items["user "+user]) && isPresent(other.Items["user "+user])
		if isKnown && isCopied[user] && !differs[name] && !isChosen[fields] {
			users, isChosen[fields] = append(users, user), true
		}
	}
	return users[:min(len(users), sampleMax)]
}

// compareLimits returns the differences between the limits that the servers enforce for some users.
func (s *Server) compareLimits(ctx context.Context, peer Peer, own, other Inventory, users []string) ([]Difference, error) {
	if len(users) == 0 {
		return nil, nil
	}

	var err error
	other.Items = nil // the reply would be added to the map
	own.Items, err = s.readLimits(ctx, users)
	if err := errors.Join(err, s.callPeer(ctx, peer, "Drift.ReadLimits", users, &other.Items)); err != nil {
		return nil, err
	}

	// One slow or damaged mailbox must not make the servers differ. The service of the pair reports that mailbox.
	isUnanswered := func(d Difference) bool { return !isPresent(own.Items[d.Name]) || !isPresent(other.Items[d.Name]) }
	return slices.DeleteFunc(findDifferences(&own, &other, peer.IsFirst), isUnanswered), nil
}

// readLimits returns the quota that this Dovecot enforces for each user. It leaves out a user if doveadm fails.
func readLimits(ctx context.Context, users []string) (map[string]Item, error) {
	l, err := dovecot.ReadLayout(ctx, doveadm.Server{})
	if err != nil {
		return nil, explainFailure("doveconf -n")
	}

	items := map[string]Item{}
	for _, user := range users {
		if limit, err := readLimit(ctx, l, user); err == nil {
			items["enforced quota for "+user] = Item{Kind: behaviorItem, Value: limit, Shown: limit}
		}
	}
	return items, nil
}

// readLimit returns the limits of a user, in words that are the same for all versions of Dovecot.
func readLimit(ctx context.Context, l dovecot.Layout, user string) (string, error) {
	if !l.HasQuota {
		return "no quota in mail_plugins", nil
	}

	ctx, cancel := context.WithTimeout(ctx, quotaTimeout)
	defer cancel()
	out, err := l.Server().Doveadm(ctx, "-f", "json", "quota", "get", "-u", user)
	if err != nil {
		return "", explainFailure("doveadm quota get -u " + user)
	}
	return describeLimits(out)
}

// describeLimits returns the limits in the output of "doveadm quota get". It leaves out the names of the quotas, and the usage.
func describeLimits(out []byte) (string, error) {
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
		if n, _ := strconv.Atoi(r.Limit); n != noLimit { // "-" means no limit too
			limits = append(limits, r.Limit+units[r.Type])
		}
	}
	slices.Sort(limits)
	return cmp.Or(strings.Join(limits, ", "), "unlimited"), nil
}
