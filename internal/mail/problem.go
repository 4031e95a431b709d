package mail

import "fmt"

// MemberProblem is something wrong with a member, as reported by the code that
// detects it. Alerts identify it by the member, Kind and Subject, so those must
// stay the same for as long as it lasts. Renaming a kind repeats its alerts.
type MemberProblem struct {
	Kind    string `json:"kind,omitempty"`    // such as slow-disk; omitted by version 0.9.0
	Subject string `json:"subject,omitempty"` // the listener, next hop or file, if a member can have several such problems
	Text    string `json:"text"`
	Fixes   []Fix  `json:"fixes,omitempty"` // most likely fix first
}

// Problemf returns a problem whose text is formatted by [fmt.Sprintf].
func Problemf(kind, subject, format string, args ...any) MemberProblem {
	return MemberProblem{Kind: kind, Subject: subject, Text: fmt.Sprintf(format, args...)}
}

// WithFixes returns a copy of p that suggests the given fixes.
func (p MemberProblem) WithFixes(fixes ...Fix) MemberProblem {
	p.Fixes = fixes
	return p
}

// ProblemTexts returns the text of each problem.
func ProblemTexts(problems []MemberProblem) (texts []string) {
	for _, p := range problems {
		texts = append(texts, p.Text)
	}
	return texts
}

// Fix is a step toward diagnosing or resolving a member's problem. The status
// turns it into a command that suits the way that the member is run.
type Fix struct {
	Label   string  `json:"label"`             // purpose of the step
	Task    FixTask `json:"task,omitempty"`    // omitted for a command that can be run on any host
	Command string  `json:"command,omitempty"` // a mailraft command, if the task needs one
}

// FixTask is something to do on the member that has the problem.
type FixTask string

const (
	TaskRun            FixTask = "run" // run the fix's command
	TaskReload         FixTask = "reload"
	TaskReplace        FixTask = "replace"
	TaskShowCrashes    FixTask = "show-crashes"
	TaskShowDiskErrors FixTask = "show-disk-errors"
)
