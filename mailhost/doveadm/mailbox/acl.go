package mailbox

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"mailraft/mailhost/doveadm"
)

// The methods in this file require doveadm to load Dovecot's acl plugin.

// ACL holds a folder's own access rules, without the global ones. It maps an
// identifier, such as "user=bob", to rights, such as "lookup read -write".
type ACL map[string]string

// aclEntry is a row of "doveadm acl get".
type aclEntry struct {
	ID     string `json:"id"`
	Global string `json:"global"` // empty for the folder's own entries
	Rights string `json:"rights"`
}

// listACL returns a folder's own and global entries, in order of increasing
// precedence.
func (c Client) listACL(ctx context.Context, name string) ([]aclEntry, error) {
	command := doveadm.Command{Name: "acl get", Args: []string{"--", name}, Columns: "id global rights", IsFrequent: true}
	return readTable[aclEntry](ctx, c, command)
}

// OthersMayExpunge reports whether a folder's own or global ACL entries let
// anyone but its owner expunge mail. It assumes that every group has such a
// member.
func (c Client) OthersMayExpunge(ctx context.Context, name string) (bool, error) {
	entries, err := c.listACL(ctx, name)
	isOtherExpunger := func(e aclEntry) bool { return e.ID != "owner" && e.ID != "user="+c.User && mayExpunge(entries, e.ID) }
	return err == nil && slices.ContainsFunc(entries, isOtherExpunger), err
}

// mayExpunge reports whether entries give the expunge right to a user who only
// matches id and the entries for all users. As in Dovecot, an entry's positive
// and negative rights separately replace the earlier ones, and a global entry
// cancels the folder's own negative rights.
func mayExpunge(entries []aclEntry, id string) bool {
	var isGranted, isDenied, hasGlobal bool
	for _, e := range entries {
		if e.ID != id && e.ID != "anyone" && e.ID != "authenticated" {
			continue
		}
		if e.Global != "" && !hasGlobal {
			isDenied, hasGlobal = false, true
		}

		rights := strings.Fields(e.Rights)
		isNegative := func(right string) bool { return strings.HasPrefix(right, "-") }
		if len(rights) == 0 || !isNegative(rights[0]) { // positive rights are listed first
			isGranted = slices.Contains(rights, "expunge")
		}
		if slices.ContainsFunc(rights, isNegative) {
			isDenied = slices.Contains(rights, "-expunge")
		}
	}
	return isGranted && !isDenied
}

// ReadACL returns a folder's ACL, which is never nil.
func (c Client) ReadACL(ctx context.Context, name string) (ACL, error) {
	entries, err := c.listACL(ctx, name)

	acl := ACL{}
	for _, e := range entries {
		if e.Global == "" {
			acl[e.ID] = e.Rights
		}
	}
	return acl, err
}

// ChangeACL changes a folder's ACL from old, as returned by ReadACL, to wanted.
func (c Client) ChangeACL(ctx context.Context, name string, old, wanted ACL) (err error) {
	for _, id := range slices.Sorted(maps.Keys(wanted)) {
		switch rights, exists := old[id]; {
		case exists && rights == wanted[id]:
		case wanted[id] == "": // such an entry overrides a group's rights, but doveadm can't set it directly
			err = errors.Join(err, c.run(ctx, "acl set", "--", name, id, "lookup"), c.run(ctx, "acl remove", "--", name, id, "lookup"))
		default:
			err = errors.Join(err, c.run(ctx, "acl set", append([]string{"--", name, id}, strings.Fields(wanted[id])...)...))
		}
	}

	for _, id := range slices.Sorted(maps.Keys(old)) {
		if _, isWanted := wanted[id]; !isWanted {
			err = errors.Join(err, c.run(ctx, "acl delete", "--", name, id))
		}
	}
	return err
}
