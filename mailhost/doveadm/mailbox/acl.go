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

// IsShared reports whether a folder has any ACL entries of its own.
func (c Client) IsShared(ctx context.Context, name string) (bool, error) {
	acl, err := c.ReadACL(ctx, name)
	return err == nil && len(acl) > 0, err
}

// ReadACL returns a folder's ACL, which is never nil.
func (c Client) ReadACL(ctx context.Context, name string) (ACL, error) {
	type row struct {
		ID     string `json:"id"`
		Global string `json:"global"`
		Rights string `json:"rights"`
	}
	command := doveadm.Command{Name: "acl get", Args: []string{"--", name}, Columns: "id global rights", IsFrequent: true}
	rows, err := readTable[row](ctx, c, command)

	acl := ACL{}
	for _, r := range rows {
		if r.Global == "" {
			acl[r.ID] = r.Rights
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
