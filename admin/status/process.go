package status

import (
	"cmp"

	"mailraft/admin/api"
	"mailraft/internal/mail"
	"mailraft/internal/phrase"
)

// This file chooses commands that suit the way a member is run: by systemd, in
// a Kubernetes pod, or standalone, meaning by anything else.

// A process describes where and how a member runs.
type process struct {
	name, host          string // a pod has the same name as its member
	isPod, isStandalone bool
}

// processOf returns m's process. If m hasn't responded, it's assumed to run in
// the same way as the local member.
func (e *evaluator) processOf(m *api.MemberInfo) process {
	r, replied := e.reports[m.ID]
	if !replied {
		r = e.reports[e.Member.ID]
	}
	return process{name: cmp.Or(m.Name, r.Name), host: hostOf(m), isPod: r.IsPod, isStandalone: r.IsStandalone}
}

// eachProcess returns a placeholder, for advice that applies to every member.
func (e *evaluator) eachProcess() process {
	p := e.processOf(&e.selfInfo)
	p.name, p.host = "POD", anyHost
	return p
}

// A task has a fix for each way of running a member.
type task struct {
	systemd    fix
	standalone fix // defaults to systemd
	pod        fix // the pod's name is appended to its command
}

var (
	showRecentWarnings = showLog("-p warning --since -10min")
	showDiskErrors     = task{
		systemd:    fix{Command: "journalctl --dmesg --priority=err"},
		standalone: fix{Command: "dmesg"},
		pod:        fix{Command: "kubectl get pod --output wide", Effect: "Shows its node. Look in that node's kernel log."},
	}
	showMemory = task{
		systemd:    fix{Command: "systemd-cgtop --order=memory"},
		standalone: fix{Command: "top"},
		pod:        fix{Command: "kubectl top pod"},
	}
	showCrashes = task{
		systemd:    fix{Command: "journalctl -u mailraft"},
		standalone: showStandaloneLog,
		pod:        fix{Command: "kubectl logs --previous"},
	}
	reloadMember = task{
		systemd:    fix{Command: "systemctl reload mailraft"},
		standalone: fix{Command: "kill -HUP PID", Effect: "PID is the ID of its mailraft serve process."},
	}
	// Every pod has the same configuration, so deleting those that report a
	// problem could stop a majority.
	reconfigurePods = fix{
		Label:   "Correct the Secret, or the chart's values",
		Command: "helm upgrade RELEASE CHART --values FILE",
		Effect:  "Restarts the pods one at a time, if necessary. A change to a Secret doesn't need this.",
	}
	replaceVolume = fix{
		Command: "kubectl describe pod",
		Effect:  "Shows its volume claim. Keep a copy of the volume, then delete the claim and the pod.",
	}

	showStandaloneLog = fix{Command: "less LOGFILE", Effect: "LOGFILE is where the standard error of mailraft serve goes."}
)

// showLog returns a task that shows a member's log. filter holds options for journalctl.
func showLog(filter string) task {
	return task{
		systemd:    fix{Command: "journalctl -u mailraft " + filter},
		standalone: showStandaloneLog,
		pod:        fix{Command: "kubectl logs"},
	}
}

// advise returns the fix in t that suits p, using label unless it has its own.
func (p process) advise(label string, t task) fix {
	f := t.systemd.on(p.host)
	switch {
	case p.isPod:
		f = t.pod
		f.Command = phrase.ShellCommand(f.Command, p.name)
	case p.isStandalone:
		f = cmp.Or(t.standalone, t.systemd).on(p.host)
	}
	f.Label = cmp.Or(f.Label, label)
	return f
}

// unlessPod returns fixes for p's host, or inPod if p is a pod. The pod's name is
// appended to that command.
func (p process) unlessPod(inPod fix, fixes ...fix) (suitable []fix) {
	if p.isPod {
		return []fix{p.advise("", task{pod: inPod})}
	}
	for _, f := range fixes {
		suitable = append(suitable, f.on(p.host))
	}
	return suitable
}

// adviseRunning suggests running a mailraft command on p's host or in its pod.
func (p process) adviseRunning(label, command string) fix {
	if p.isPod {
		return advise(label, phrase.ShellCommand("kubectl exec", p.name)+" -- "+command)
	}
	return advise(label, command).on(p.host)
}

// adviseReplacing suggests replacing p, whose disk is lost or unreliable. A pod
// rejoins without a token.
func (p process) adviseReplacing(label string) fix {
	if p.isPod {
		return p.advise(label, task{pod: replaceVolume})
	}
	return advise(label, "mailraft boundary token --replace", p.name).withEffect("Prints a join token for the new host.")
}

var reportedTasks = map[mail.FixTask]task{
	mail.TaskReload:         reloadMember,
	mail.TaskShowCrashes:    showCrashes,
	mail.TaskShowDiskErrors: showDiskErrors,
}

// adviseReported converts the fixes in a member's report. It skips any tasks
// that only a later version knows.
func (p process) adviseReported(reported []mail.Fix) (fixes []fix) {
	for _, f := range reported {
		switch t, isKnown := reportedTasks[f.Task]; {
		case f.Task == mail.TaskReload && p.isPod:
			fixes = append(fixes, reconfigurePods)
		case f.Task == mail.TaskReplace:
			fixes = append(fixes, p.adviseReplacing(f.Label))
		case isKnown:
			fixes = append(fixes, p.advise(f.Label, t))
		case f.Task == mail.TaskRun:
			fixes = append(fixes, p.adviseRunning(f.Label, f.Command))
		case f.Task == "":
			fixes = append(fixes, advise(f.Label, f.Command))
		}
	}
	return fixes
}
