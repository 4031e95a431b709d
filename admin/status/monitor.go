package status

import (
	"fmt"
	"reflect"
	"slices"

	"mailraft/admin/api"

	"github.com/dustin/go-humanize/english"
)

// The texts of a status quote mail servers and administrators, so they can name people in any spelling. A monitoring
// program must not learn such names. It gets a new status, to which only numbers and the texts listed here are copied.

// monitorTexts are the fields that contain only fixed words, or the names of members, databases and copies.
var monitorTexts = []string{
	"Status.Health", "Headline.Value", "StatusAnswer.Value", "StatusAnswer.Short", "BoundaryInfo.Name", "Check.Name",
	"MemberStatus.Name", "MemberStatus.Version", "MemberStatus.Role", "MemberStatus.LeaderName", "Certificate.File",
	"Pressure.Level", "Resource.Name", "Resource.Level", "MemberInfo.Name", "MemberInfo.State", "MemberInfo.Role",
	"Database.Name", "Database.Active", "Copy.Name", "Unreplicated.Copy", "OutageRetention.Database",
	"Server.Name", "Server.Database", "Server.Copy", "Condition.Value", "Condition.Short", "Finding.Kind",
}

// ForMonitor returns what the role monitor may see of a status.
func ForMonitor(full api.Status) (st api.Status) {
	copyAnonymous(reflect.ValueOf(&st).Elem(), reflect.ValueOf(full))
	explainFindings(st.Servers) // without their details, which were not copied

	// The headline and the reasons were not copied either, so word new ones that quote nothing.
	st.Headline.Text = describeHealthy(&st)
	st.Reasons = []string{}
	if len(full.Reasons) == 0 {
		return st
	}

	st.Headline.Text = fmt.Sprintf("The cluster has %s.", english.Plural(len(full.Reasons), "problem", ""))
	st.Actions = []api.Action{{Label: "For details, run this on a member", Command: "sudo mailraft status"}}
	st.Reasons = append(st.Reasons, listServerFaults(&st)...)

	// The short answers ("accepted: Yes") serve as reasons, too. If a server has a fault, list only the bad answers, because
	// a row of good ones would distract from the fault.
	hasServerFault := len(st.Reasons) > 0
	for _, a := range st.Answers.List() {
		if !hasServerFault || a.Value != api.ValueOK {
			st.Reasons = append(st.Reasons, a.Name+": "+a.Short)
		}
	}
	return st
}

// listServerFaults names the servers and programs that have a fault, in fixed words.
func listServerFaults(st *api.Status) (reasons []string) {
	for _, s := range st.Servers {
		if s.Silent && st.Member.Leader != 0 { // without a leader, no server can report
			reasons = append(reasons, s.Name+": server is not reporting")
		}
		for _, f := range s.Findings {
			reasons = append(reasons, s.Name+": "+describeFinding(f))
		}
	}

	for _, d := range st.Databases {
		if st.FindComparison(d.Name).Count > 0 {
			reasons = append(reasons, "the servers for "+d.Name+" differ")
		}
	}
	return reasons
}

// copyAnonymous copies the parts of a value that cannot name a person: numbers, booleans, and the fields in monitorTexts.
// It leaves out all other strings and all maps, so a field that is added later stays hidden until it is listed.
func copyAnonymous(to, from reflect.Value) {
	isNumber := from.CanInt() || from.CanUint() || from.CanFloat()
	switch kind := from.Kind(); {
	case isNumber, kind == reflect.Bool:
		to.Set(from)
	case kind == reflect.Pointer && !from.IsNil():
		to.Set(reflect.New(from.Type().Elem()))
		copyAnonymous(to.Elem(), from.Elem())
	case kind == reflect.Slice && from.Type().Elem().Kind() == reflect.Struct:
		to.Set(reflect.MakeSlice(from.Type(), from.Len(), from.Len()))
		for i := range from.Len() {
			copyAnonymous(to.Index(i), from.Index(i))
		}
	case kind == reflect.Struct:
		for field, value := range from.Fields() {
			if slices.Contains(monitorTexts, from.Type().Name()+"."+field.Name) {
				to.FieldByIndex(field.Index).Set(value)
			} else if field.IsExported() {
				copyAnonymous(to.FieldByIndex(field.Index), value)
			}
		}
	}
}
