package api

import (
	"bytes"
	"cmp"
	"encoding/json"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"mailraft/internal/directory"
)

// ParseDocument parses a file in the format of "directory export". Besides the
// mistakes that [Decode] catches, it rejects two entries for the same object.
func ParseDocument(content []byte) (doc Document, err error) {
	if len(bytes.TrimSpace(ToUTF8(content))) == 0 {
		return doc, errors.New("the file is empty")
	}
	err = Decode(content, &doc)
	return doc, err
}

// ParseAppliedDocument parses a settings file that the cluster has already
// applied. Another release may have accepted it, so this allows unknown and
// repeated names, names in any case, and repeated entries.
func ParseAppliedDocument(content []byte) (doc Document, err error) {
	err = json.Unmarshal(ToUTF8(content), &doc)
	return doc, err
}

func (d *Document) check(data []byte) error { return checkEntries(data, "", *d) }

func (r *ImportRequest) check(data []byte) error {
	doc := r.Document
	if r.Source != "" {
		// The planner reports an address list's duplicates by address, which lets
		// the client find their lines in the original file.
		doc.Mailboxes, doc.Groups = nil, nil
	}
	return checkEntries(data, "/document", doc)
}

func (r *DirectoryRequest) check(data []byte) error {
	return cmp.Or(
		checkEntries(data, "", Document{Domains: r.Domains, NextHops: r.NextHops, Applications: r.Applications}),
		checkUnique(data, "/mailboxes", r.Mailboxes, Mailbox.Key),
		checkUnique(data, "/groups", r.Groups, AddressGroup.Key),
	)
}

func (r *DatabaseRequest) check(data []byte) error { return checkCopies(data, "", r.Copies) }

// checkEntries returns an error if doc, which was decoded from root in data, has
// two entries for the same object.
func checkEntries(data []byte, root jsontext.Pointer, doc Document) error {
	err := cmp.Or(
		checkUnique(data, root+"/databases", doc.Databases, DocumentDatabase.Key),
		checkUnique(data, root+"/domains", doc.Domains, Domain.Key),
		checkUnique(data, root+"/mailboxes", doc.Mailboxes, DocumentMailbox.Key),
		checkUnique(data, root+"/groups", doc.Groups, DocumentGroup.Key),
		checkUnique(data, root+"/next_hops", doc.NextHops, NextHop.Key),
		checkUnique(data, root+"/applications", doc.Applications, Application.Key),
	)
	for i, x := range doc.Databases {
		err = cmp.Or(err, checkCopies(data, entryOf(root+"/databases", i), x.Copies))
	}
	return err
}

func checkCopies(data []byte, database jsontext.Pointer, copies []Copy) error {
	return checkUnique(data, database+"/copies", copies, func(c Copy) string { return c.Name })
}

// checkUnique returns an error if two entries have the same key. They were
// decoded from list in data.
func checkUnique[T any, K ~string](data []byte, list jsontext.Pointer, entries []T, key func(T) K) error {
	seen := map[K]int{} // key -> index
	for i, x := range entries {
		k := key(x)
		if j, isRepeated := seen[k]; isRepeated && k != "" { // validation reports a missing name
			first, second := entryOf(list, j), entryOf(list, i)
			text := fmt.Sprintf("describes the same object as %s on line %d; keep only one",
				formatSetting(first), lineAt(data, offsetOf(data, first)))
			return errorAt(data, offsetOf(data, second), second, text)
		}
		seen[k] = i
	}
	return nil
}

func entryOf(list jsontext.Pointer, index int) jsontext.Pointer {
	return list.AppendToken(strconv.Itoa(index))
}

// Key returns the normalized form of d's name.
func (d DocumentDatabase) Key() string { return strings.ToLower(d.Name) }

// Key returns the normalized form of m's main address.
func (m DocumentMailbox) Key() string { return directory.AddressKey(m.Address) }

// Key returns the normalized form of g's address.
func (g DocumentGroup) Key() string { return directory.AddressKey(g.Address) }
