package main

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"mailraft/admin/api"
	"mailraft/internal/await"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// directoryCommand returns the "directory" commands. Each kind of object
// gets the same subcommands from [objectCommand].
func directoryCommand() *cli.Command {
	return newGroup("directory", "manage domains, mail addresses, groups, next hops and applications",
		objectCommand(domainKind()),
		objectCommand(mailboxKind()),
		objectCommand(groupKind()),
		nextHopCommand(),
		objectCommand(applicationKind()),
		newQuery("resolve ADDRESS…|-", "show where mail to the given addresses would be delivered", someArguments, resolveAddresses),
		newChange("flush-cache ADDRESS…|-",
			"clear cached recipient verification results\n"+
				"In a verified domain, the recipient is checked with the mailbox server again the next time mail arrives for it.",
			someArguments, flushRecipientCache),
		directoryExportCommand(),
		directoryImportCommand(),
	)
}

// An objectKind describes one kind of directory object, such as domains, to
// [objectCommand].
type objectKind[T any] struct {
	// name is both the subcommand and the API's ops.Object for this kind.
	name, plural string
	api          string // API resource, relative to /v1
	usage        string // additional help text; may be empty
	argument     string // placeholder for the object's name in help, such as ADDRESS
	example      string // example arguments for "add"
	flags        []cli.Flag
	list         listing[T]
	// put applies the command's flags to object and adds the result to req. For
	// "add", object is the zero value, so put names it after s.argument, the
	// first positional argument. For "set", object has the current settings,
	// and flags that weren't given leave them unchanged.
	put func(s *session, req *api.DirectoryRequest, object T) error
}

// objectCommand returns the add, set, list and remove commands for kind.
func objectCommand[T any](kind objectKind[T]) *cli.Command {
	put := func(mode ops.Op) func(*session) error {
		return retryIfOutdated(func(s *session) error { return putObject(s, kind, mode) })
	}
	flags := slices.Concat(kind.flags, []cli.Flag{forceFlag("some addresses would stop receiving mail")})
	one := "a " + kind.list.noun
	if strings.ContainsAny(kind.list.noun[:1], "aeiou") {
		one = "an " + kind.list.noun
	}
	return newGroup(kind.name,
		"manage "+kind.plural+"\n"+kind.usage,
		newChange("add "+kind.argument,
			"add "+one+"\n"+
				example("mailraft directory "+kind.name+" add "+kind.example),
			oneArgument, put(ops.Add), flags...),
		newChange("set "+kind.argument,
			"change the settings of "+one,
			oneArgument, put(ops.Set), flags...),
		newQuery("list ["+kind.argument+"]", "list "+kind.plural+", or show just one",
			optionalArgument, func(s *session) error { return listObjects(s, kind) }, limitFlag("" /* help category */)),
		newChange("remove "+kind.argument+"…|-", "remove "+kind.plural,
			someArguments, func(s *session) error { return removeObjects(s, ops.Object(kind.name)) },
			forceFlag("they are still in use")),
	)
}

// maxUpdateAttempts limits retryIfOutdated. One command succeeds in each round,
// so at least this many can run at once.
const maxUpdateAttempts = 100

// retryIfOutdated wraps a command that reads an object and writes it back, so
// that it starts over if someone else changes the object in between.
func retryIfOutdated(update func(*session) error) func(*session) error {
	return func(s *session) error {
		for attempt := 1; ; attempt++ {
			err := update(s)
			if problem, ok := errors.AsType[*api.Problem](err); !ok || !problem.Outdated || attempt == maxUpdateAttempts {
				return err
			}
			await.Sleep(s.ctx, rand.N(time.Duration(attempt)*10*time.Millisecond))
		}
	}
}

// putObject implements "add" and "set", depending on whether mode is ops.Add or
// ops.Set. The API replaces the entire object, so "set" fetches the current one
// first.
func putObject[T any](s *session, kind objectKind[T], mode ops.Op) error {
	var one api.One[T]
	if mode == ops.Set {
		var err error
		if one, err = getObject(s, kind); err != nil {
			return err
		}
	}
	req := api.DirectoryRequest{Mode: mode, Force: s.Bool("force"), IfVersion: one.Version}
	if err := kind.put(s, &req, one.Item); err != nil {
		return err
	}
	return s.sendChange("/v1/directory", nil, &req)
}

func getObject[T any](s *session, kind objectKind[T]) (api.One[T], error) {
	return get[api.One[T]](s, apiPath(kind.api, s.argument), nil)
}

// listObjects lists all objects of the given kind, or just the one named by the
// first argument. A single object is printed as a list of one, so that the
// output has the same structure either way.
func listObjects[T any](s *session, kind objectKind[T]) error {
	if !s.Args().Present() {
		q, err := s.readFilterFlags("limit")
		if err != nil {
			return err
		}
		return printList(s, apiPath(kind.api), q, kind.list)
	}
	one, err := getObject(s, kind)
	if err != nil {
		return err
	}
	if s.output == outputJSONLines {
		return mail.NewJSONEncoder(s.rawOut).Encode(one.Item)
	}
	list := api.List[T]{AsOf: one.AsOf, Items: []T{one.Item}}
	return printDocument(s, list, kind.list.idOf(one.Item), func(w screen) { kind.list.printTable(w, list) })
}

// removeObjects removes the objects named by the arguments. For "-", it reads
// the names from standard input.
func removeObjects(s *session, kind ops.Object) error {
	names, err := s.readNames(0)
	if err != nil {
		return err
	}
	req := api.DirectoryRequest{Force: s.Bool("force")}
	for _, n := range names {
		req.Remove = append(req.Remove, api.ObjectName{Kind: kind, Name: n})
	}
	return s.sendChange("/v1/directory", nil, &req)
}

func mailboxKind() objectKind[api.Mailbox] {
	return objectKind[api.Mailbox]{
		name:     "mailbox",
		plural:   "mailboxes",
		api:      "mailboxes",
		argument: "ADDRESS",
		example:  "anna@example.org --database DB1 --alias a.smith@example.org",
		flags: []cli.Flag{
			clearableFlag("database", "`NAME` of the mailbox database; default: the domain's database"),
			listFlag("alias", "`ADDRESS` of an alias; can be repeated; \"set\" replaces all aliases"),
			listFlag("add-alias", "`ADDRESS` of an alias to add"),
			listFlag("remove-alias", "`ADDRESS` of an alias to remove"),
		},
		put: func(s *session, req *api.DirectoryRequest, m api.Mailbox) error {
			m.Address = cmp.Or(m.Address, s.argument)
			if directory.AddressKey(m.Address) != directory.AddressKey(s.argument) {
				return usageError("%s is an alias; to change its mailbox, specify %s", s.argument, m.Address)
			}

			setFromFlag(s, "database", &m.Database)
			m.Aliases = editAddresses(s, m.Aliases, "alias")
			req.Mailboxes = []api.Mailbox{m}
			return nil
		},
		list: listing[api.Mailbox]{
			noun:   "mailbox",
			header: "mailbox\tdatabase\taliases",
			row: func(_ mail.Time, m api.Mailbox) cells {
				return cells{m.Address, orDash(m.Database), truncateText(strings.Join(m.Aliases, " "), 80)}
			},
		},
	}
}

func groupKind() objectKind[api.AddressGroup] {
	return objectKind[api.AddressGroup]{
		name:     "group",
		plural:   "distribution groups",
		api:      "groups",
		argument: "ADDRESS",
		usage: "If a group includes its own address, mail is also delivered to that mailbox. The group *@DOMAIN is a catch-all. " +
			"If its only member is *@OTHER, DOMAIN is an alias domain of OTHER.",
		example: "sales@example.org --member anna@example.org --member bob@example.org",
		flags: []cli.Flag{
			listFlag("member",
				"`ADDRESS` of a member (a mailbox, group or external address); can be repeated; \"set\" replaces all members"),
			listFlag("add-member", "`ADDRESS` of a member to add"),
			listFlag("remove-member", "`ADDRESS` of a member to remove"),
		},
		put: func(s *session, req *api.DirectoryRequest, g api.AddressGroup) error {
			g.Address = cmp.Or(g.Address, s.argument)
			g.Members = editAddresses(s, g.Members, "member")
			req.Groups = []api.AddressGroup{g}
			return nil
		},
		list: listing[api.AddressGroup]{
			noun:   "group",
			header: "group\tmembers\tfirst",
			row: func(_ mail.Time, g api.AddressGroup) cells {
				return cells{g.Address, len(g.Members), truncateText(strings.Join(g.Members, " "), 80)}
			},
		},
	}
}

// setFromFlag stores the named flag's value in *value if the flag is set. It
// panics if the value isn't a T.
func setFromFlag[T any](s *session, name string, value *T) {
	if s.IsSet(name) {
		*value = s.Value(name).(T)
	}
}

// setListFromFlag is like setFromFlag, for a [clearableList]. An empty value is only
// allowed on its own and for "set", because it may come from an unset shell variable.
func setListFromFlag(s *session, req *api.DirectoryRequest, name string, list *[]string) error {
	switch values := s.StringSlice(name); {
	case !s.IsSet(name):
	case !slices.ContainsFunc(values, isBlank):
		*list = values
	case len(values) == 1 && req.Mode == ops.Set:
		*list = nil
	default:
		return usageError("--%s must not be empty, except to clear the list with \"set\"", name)
	}
	return nil
}

// editAddresses applies three flags to list and returns the result. If name is
// "alias", --alias replaces the list, and then --add-alias and --remove-alias
// edit it.
func editAddresses(s *session, list []string, name string) []string {
	isSame := func(a, b string) bool { return strings.EqualFold(mail.NormalizeAddress(a), mail.NormalizeAddress(b)) }
	if s.IsSet(name) {
		list = slices.Clone(s.StringSlice(name))
	}
	for _, a := range s.StringSlice("add-" + name) {
		if !slices.ContainsFunc(list, func(x string) bool { return isSame(x, a) }) {
			list = append(list, a)
		}
	}
	for _, a := range s.StringSlice("remove-" + name) {
		list = slices.DeleteFunc(list, func(x string) bool { return isSame(x, a) })
	}
	return list
}

// resolveAddresses implements "directory resolve". It prints a row for each
// recipient (r.Address) that an address (r.Original) expands to, showing its
// database or next hop, or the SMTP reply if delivery would fail. The last
// column lists the groups that led to it.
func resolveAddresses(s *session) error {
	names, err := s.readNames(0)
	if err != nil {
		return err
	}

	return printList(s, "/v1/resolve", url.Values{"address": names}, listing[api.Resolution]{
		noun:   "recipient",
		header: "recipient\tdelivered to\tkind\tdestination\tvia",
		id:     func(r api.Resolution) any { return r.Address },
		row: func(now mail.Time, r api.Resolution) cells {
			// A recipient has either a database or a next hop, never both.
			where := orDash(r.Database + r.NextHop.String())
			if r.Reply != nil {
				where = r.Reply.String()
			}
			// r.Server is only set for an unlisted recipient in a verified domain.
			if r.Server != nil {
				where += " (" + describeVerification(now, r.Server) + ")"
			}
			return cells{r.Original, r.Address, r.Kind, where, strings.Join(r.Via, " > ")}
		},
	})
}

// describeVerification summarizes what the mailbox server said when we asked
// whether a recipient exists. "known for" is the time since it first accepted
// the recipient, and "rejected for" is the time since it stopped doing so. If
// it isn't known to have accepted the recipient, we show its latest reply.
func describeVerification(now mail.Time, a *api.RecipientVerification) string {
	switch {
	case a.Refused != 0:
		return fmt.Sprintf("known for %s, rejected for %s: %s", formatAge(now, a.Since), formatAge(now, a.Refused), a.Refusal)
	case a.Since != 0:
		return fmt.Sprintf("known for %s", formatAge(now, a.Since))
	case a.LastTime != 0:
		return fmt.Sprintf("checked %s ago: %s", formatAge(now, a.LastTime), a.Last)
	}
	return "not checked yet"
}

func flushRecipientCache(s *session) error {
	names, err := s.readNames(0)
	if err != nil {
		return err
	}
	return s.sendChange("/v1/recipients/flush-cache", nil, &api.RecipientsRequest{Addresses: names})
}
