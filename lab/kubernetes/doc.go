// Package kubernetes tests the Helm chart in deploy/helm. TestChart checks what
// it renders, and TestScenarios follows docs/queue/kubernetes.md on a real
// cluster, counting the messages that are lost, duplicated or refused.
//
// "make kubernetes" starts the cluster with the script in this directory, and
// runs both. LastRelease and Install replace whatever is installed. The other
// scenarios follow Install, and start and end with three healthy members, so you
// can also run a few at a time. Resubmit needs Configure first, and
// RollBackDomain can't follow it:
//
//	lab/kubernetes/cluster up
//	lab/kubernetes/cluster run go -C lab test -tags e2e -v -count=1 -timeout 1h ./kubernetes -run '/(Install|Scale)'
//	lab/kubernetes/cluster run go -C lab test -tags e2e -v -count=1 -timeout 1h ./kubernetes -run /LostNode
//	lab/kubernetes/cluster down
package kubernetes
