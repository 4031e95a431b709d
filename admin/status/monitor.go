package status

import (
	"fmt"
	"reflect"
	"slices"

	"mailraft/admin/api"

	"github.com/dustin/go-humanize/english"
)

// The monitor role, which is meant for monitoring systems that call the API,
// must not see personal data. Status text can quote mail servers and
// administrators, so names and addresses may appear in any form and can't be
// reliably filtered out. Instead, we build a new status from the numbers, the
// booleans and an allowlist of text fields.

// monitorAllowlist lists the text fields that the monitor role may see, as
// "Type.Field". They contain only fixed strings or the names of members,
// databases and copies. Entries are matched by reflection, so update them when
// renaming a type or field.
var monitorAllowlist = []string{
	"Status.Health", "Headline.Value", "StatusAnswer.Value", "StatusAnswer.Short", "BoundaryInfo.Name", "Check.Name",
	"MemberStatus.Name", "MemberStatus.Version", "MemberStatus.Role", "MemberStatus.LeaderName", "Certificate.File",
	"Pressure.Level", "Resource.Name", "Resource.Level", "MemberInfo.Name", "MemberInfo.State", "MemberInfo.Role",
	"Database.Name", "Database.Active", "Copy.Name", "Unreplicated.Copy", "OutageRetention.Database",
	"Server.Name", "Server.Database", "Server.Copy", "Condition.Value", "Condition.Short", "Finding.Kind",
}

// ForMonitor returns a redacted copy of full for the monitor role. It omits any
// text that could identify a person, and replaces the headline, reasons and
// actions with generic ones.
func ForMonitor(full api.Status) (st api.Status) {
	copyRedacted(reflect.ValueOf(&st).Elem(), reflect.ValueOf(full))
	describeServerFindings(st.Servers) // regenerate each server's problem descriptions, now without details

	// Rebuild the headline and reasons from the redacted data.
	st.Headline.Text = healthyHeadline(&st)
	st.Reasons = []string{}
	if len(full.Reasons) == 0 {
		return st
	}

	st.Headline.Text = fmt.Sprintf("The cluster has %s.", english.Plural(len(full.Reasons), "problem", ""))
	st.Actions = []api.Action{{Label: "For details, run this on a member", Command: "sudo mailraft status"}}
	st.Reasons = append(st.Reasons, listServerFaults(&st)...)

	// Use the short answers ("accepted: Yes") as additional reasons. If there's
	// a server fault, leave out the OK answers, which would only distract from
	// it.
	hasServerFault := len(st.Reasons) > 0
	for _, a := range st.Answers.List() {
		if !hasServerFault || a.Value != api.ValueOK {
			st.Reasons = append(st.Reasons, a.Name+": "+a.Short)
		}
	}
	return st
}

// listServerFaults returns a reason for each problem with the mailbox servers,
// such as a failed service (a finding) or settings that differ between them. It
// uses only fixed strings and the names of servers and databases.
func listServerFaults(st *api.Status) (reasons []string) {
	for _, s := range st.Servers {
		if s.Silent && st.Member.Leader != 0 { // servers can't report without a leader
			reasons = append(reasons, s.Name+": server is not reporting")
		}
		for _, f := range s.Findings {
			reasons = append(reasons, s.Name+": "+describeFinding(f))
		}
	}

	for _, d := range st.Databases {
		if st.LatestComparison(d.Name).Count > 0 {
			reasons = append(reasons, "the servers for "+d.Name+" differ")
		}
	}
	return reasons
}

// copyRedacted recursively copies the parts of a value that can't identify a
// person: numbers, booleans and the fields in monitorAllowlist. It skips all
// other strings and all maps, so a new text field is hidden by default.
func copyRedacted(dst, src reflect.Value) {
	isNumber := src.CanInt() || src.CanUint() || src.CanFloat()
	switch kind := src.Kind(); {
	case isNumber, kind == reflect.Bool:
		dst.Set(src)
	case kind == reflect.Pointer && !src.IsNil():
		dst.Set(reflect.New(src.Type().Elem()))
		copyRedacted(dst.Elem(), src.Elem())
	case kind == reflect.Slice && src.Type().Elem().Kind() == reflect.Struct:
		dst.Set(reflect.MakeSlice(src.Type(), src.Len(), src.Len()))
		for i := range src.Len() {
			copyRedacted(dst.Index(i), src.Index(i))
		}
	case kind == reflect.Struct:
		for field, value := range src.Fields() {
			if slices.Contains(monitorAllowlist, src.Type().Name()+"."+field.Name) {
				dst.FieldByIndex(field.Index).Set(value)
			} else if field.IsExported() {
				copyRedacted(dst.FieldByIndex(field.Index), value)
			}
		}
	}
}
