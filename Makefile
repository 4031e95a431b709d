# Run "make help" to list the targets. It prints the last ## line before each one.

# cgo is disabled, except for the race detector, which needs it.
export CGO_ENABLED ?= 0

E2E = ./e2e/...

.PHONY: build help demo generate check lint test test-long pair-test-long ci test-lab race macos lint-scripts fuzz controls sim pair-sim soak e2e scenarios
.PHONY: matrix damage torture torture-ci powercut powercut-ci dovecot24 failover mailboxes pair pair-ci pair-scenarios routine replay hosts
.PHONY: endurance bench site-cost scale shapes growth microbench lab packages image licenses audit pictures freeze release
.PHONY: check-release contracts replication24 haproxy3 lint-ansible kubernetes decide test-decide relay-soak relay-soak-ci

##@ Everyday tasks

## Build the binaries in bin/.
build:
	go build -o bin/ ./cmd/mailraft ./cmd/mailraft-hook

## Show this help.
help:
	@awk -F : '/^##@ / { printf "\n%s\n", substr($$0, 5) } /^## / { text = substr($$0, 4) } \
		/^[a-z0-9-]+:/ && text { printf "  %-14s %s\n", $$1, text; text = "" }' Makefile

## Start three members, inject failures and count lost messages.
demo:
	go run ./cmd/mailraft demo

## Regenerate reference pages, golden files and expected script output.
generate:
	go test ./docs ./cmd/mailraft -rewrite
	go test ./admin ./fsm -run 'TestOpenAPIDocument|TestScripts' -rewrite
	go test $(dir $(shell find ./mailhost -name golden_test.go)) -run TestGolden -rewrite

## Run the pre-commit checks: lint, test and contracts. Requires only Go.
check: lint test contracts

## Check what a rename can silently break: formats, RPCs, templates, doc lookups and test patterns.
contracts:
	go -C lab test -vet=off -count=1 ./internal/build ./contracts ./controls ./decide

## Run gofmt, go vet and staticcheck.
lint:
	@files=$$(gofmt -l .); if [ -n "$$files" ]; then echo "not formatted:"; echo "$$files"; exit 1; fi
	go vet -tags e2e ./...
	go -C lab vet -tags e2e ./...
	go -C lab tool staticcheck -tags e2e "$$(go list -m)/..."

## Run the main module's tests, including the exhaustive ones.
test:
	go test -vet=off ./...

# Many of them wait for timers, so we run more packages at once than there are CPUs.
## Run only the tests that "go test -short" skips or cuts down, outside mailhost.
test-long:
	go test -vet=off -p 4 -timeout 30m $$(go -C lab run ./longtests | grep -v '^./mailhost/')

## Run the same for mailhost.
pair-test-long:
	go test -vet=off -p 4 $$(go -C lab run ./longtests | grep -e '^-run=' -e '^./mailhost/')

## Run the default CI steps (.ci/run). Requires root.
ci:
	.ci/run

##@ Additional checks (no root required)

# The real-time tests need access to a member's internals, so they live in
# package member, behind the e2e build tag.
## Run the lab tests that require only Go, and the real-time member tests.
test-lab:
	go -C lab test ./...
	go test -tags e2e -vet=off ./member

# Packages that use concurrency.
RACE = ./cluster/... ./store/... ./smtpd/... ./frontend/... ./deliver/... ./admin/... ./member/...
# These tests run thousands of iterations, so we skip them under the race detector.
REPEATED = TestCheckFindsEachFlip|TestCrashEverywhere|TestFailEverywhere|TestFlippedBit|TestJournalAtEveryCrash|TestCorruptJournal|TestFullDisk$$|TestHostileSessions|TestRejectionFlood|TestOldDataDirectories|TestCorruptRowsAreNotOverlooked
# This test triggers a race in hashicorp/raft 1.7.3. When a peer's address changes,
# the leader rewrites the peer's (unchanged) ID while updateLastAppended reads it.
RACY_LIBRARY = TestTwoMembersSwapTheirAddresses

# The pebblegozstd tag stops Pebble from compiling a C library that we don't use.
## Run tests with the race detector. Requires gcc.
race:
	CGO_ENABLED=1 go test -race -tags e2e,pebblegozstd -vet=off -timeout 40m -skip '$(REPEATED)|$(RACY_LIBRARY)' $(RACE)
	CGO_ENABLED=1 go test -race -tags pebblegozstd -vet=off -short ./mailhost/...

## Vet the code and tests for macOS, without running them.
macos:
	GOOS=darwin GOARCH=arm64 go vet ./...

ACTIONLINT = github.com/rhysd/actionlint/cmd/actionlint@v1.7.12

## Lint the shell scripts and GitHub workflows. Requires shellcheck.
lint-scripts:
	.ci/check-scripts
	go run $(ACTIONLINT) .github/workflows/*.yml

## Lint the Ansible collection and run its unit tests. Requires ansible-lint.
lint-ansible:
	.ci/check-ansible

FUZZTIME ?= 30s

## Run each fuzz test for FUZZTIME=30s.
fuzz:
	@set -e; grep -rl --include='*_test.go' '^func Fuzz' . | sort | while read -r f; do \
		for t in $$(sed -n 's/^func \(Fuzz[A-Za-z0-9_]*\)(.*/\1/p' "$$f"); do \
			echo "$$t in $$(dirname "$$f")"; \
			go test -run '^$$' -fuzz "^$$t\$$" -fuzztime $(FUZZTIME) "$$(dirname "$$f")" </dev/null; \
		done; \
	done

## Run mutation tests: remove one safety check at a time and verify that its tests fail.
controls:
	go -C lab test -count=1 -timeout 45m ./controls -controls

SEEDS ?= 18
ROUNDS ?= 1
STEPS ?= 60
FORMATIONS ?= 45
SOAKTIME ?= 1h

# Seeds cycle through the six topologies unless SIM_SHAPE selects one, such as 2x3.
# A failing seed prints the command to reproduce it. The simulation then injects
# each partial failure ROUNDS times and reports the longest mail delays.
# Finally, it interrupts automatic formation at about STEPS points per topology
# (or STEPS=all), and runs FORMATIONS seeds with several faults each.
## Simulate a cluster in virtual time, with disk, network and clock failures.
sim:
	SIM_SEEDS=$(SEEDS) SIM_ROUNDS=$(ROUNDS) go -C lab test -vet=off -count=1 -timeout 1h -v -run 'TestSeeds$$|TestScenarios$$' ./simulation
	SIM_STEPS=$(STEPS) SIM_FORMATIONS=$(FORMATIONS) go -C lab test -vet=off -count=1 -timeout 3h -v -run TestFormation ./simulation

## Simulate each failure of a mailbox server's host ROUNDS times, and check the failover.
pair-sim:
	SIM_ROUNDS=$(ROUNDS) go -C lab test -vet=off -count=1 -timeout 1h -v -run 'TestHostFaults$$' ./simulation

## Run sim for SOAKTIME=1h, then growth with five million messages. Takes hours and 75 GB.
soak:
	SIM_TIME=$(SOAKTIME) SIM_ROUNDS=20 SIM_FIRST=$$(date +%s) go -C lab test -count=1 -timeout 0 -v -run 'TestSeeds$$|TestScenarios$$|TestHostFaults$$|TestCorruptionStorms|TestLostContentStorms' ./simulation
	SIM_STEPS=all SIM_FORMATIONS=2000 SIM_FIRST=$$(date +%s) go -C lab test -count=1 -timeout 0 -v -run TestFormation ./simulation
	$(MAKE) growth HELD=$(HELD),5000000

RELAYTIME ?= 1h

## Run a three-member relay with recurring faults for RELAYTIME=1h, and check for lost mail and leaks. Takes RELAYFLAGS.
relay-soak: lab
	bin/mailraft-lab relay-soak --time $(RELAYTIME) $(RELAYFLAGS)

# Short rounds leave time for each type of fault. The faults are too brief for a
# takeover after a kill or pause (35s), or to check that mail is still accepted.
relay-soak-ci:
	$(MAKE) relay-soak RELAYTIME=5m RELAYFLAGS='--interval 15s'

##@ Integration tests (require root)

## Test mailraft with Postfix, Dovecot, HAProxy, mail filters and mail clients.
e2e:
	go -C lab test -tags e2e -vet=off -v -count=1 -parallel 6 -timeout 4h -skip 'TestMatrix$$|TestCyrus$$|TestMailboxServerDies|TestPairUnder|TestShape' $(E2E)

# The key scenarios for mail safety: member crashes, disk loss, an upgrade, and one each with Postfix and Dovecot.
GUARDS = TestKillEachMember|TestKillAllAtOnce|TestLostDisk|TestDamagedDisk|TestIsolatedPrimary|TestReadmeWalkthrough
GUARDS := $(GUARDS)|TestShadowRequestWalkthrough|TestRelayOnALaptop|TestLastRelease|TestGuideIsComplete|TestApplicationsGuide
GUARDS := $(GUARDS)|TestFailoverAndBack|TestPostfixOnBothSides|TestDovecot$$
# The same for a pair: mailbox server failover and corruption.
PAIR_GUARDS = TestMemberDiesWithItsMailboxServer|TestDovecotDiscardsOnly|TestDovecotSyncNeverSpreadsDamage
PAIR_GUARDS := $(PAIR_GUARDS)|TestDovecotSyncRemovesDuplicates|TestDovecotCopyIsEmpty|TestDovecotMovesFromTheReplicator
PAIR_GUARDS := $(PAIR_GUARDS)|TestUsersGetTheSameAsFromPostfixAlone
# Scenarios that use real-world configurations, which differ between Dovecot versions.
SITE_SETTINGS = TestDovecotDoesNotMistakeASharedMessage|TestDovecotRuns|TestDovecotLeavesTheRules|TestDovecotGivesRules
SITE_SETTINGS := $(SITE_SETTINGS)|TestDovecotFindsAStamp|TestDovecotSetupRefusesAPair|TestDovecotLocks|TestDovecotBehavesTheSame
SITE_SETTINGS := $(SITE_SETTINGS)|TestDovecotPlugins

## Run the queue's e2e tests that matter most for mail safety.
scenarios:
	go -C lab test -tags e2e -vet=off -v -count=1 -parallel 6 -timeout 25m -run '$(GUARDS)' ./e2e

## Send the same messages with five mail clients and compare them in four types of mailbox.
matrix:
	go -C lab test -tags e2e -vet=off -v -count=1 -timeout 10m -run 'TestMatrix$$' $(E2E)

## Delete, truncate or corrupt each of a member's files, then remove its partner's disk.
damage:
	go -C lab test -tags e2e -vet=off -v -count=1 -parallel 6 -timeout 30m -run TestCorruptFiles ./e2e -all-files

SHAPES ?= 3 2+witness 2x2+witness
TORTURETIME ?= 10m

# The second loop injects each partial failure, adding 7 to 10 minutes per topology.
## Kill, pause, partition and corrupt members under load, for TORTURETIME=10m per topology in SHAPES.
torture: lab
	for shape in $(SHAPES); do bin/mailraft-lab torture --shape $$shape --time $(TORTURETIME) || exit 1; done
	for shape in $(SHAPES); do bin/mailraft-lab partial --shape $$shape || exit 1; done

# Run a new seed for a minute, then briefly run seed 231, which starts with a full
# disk and has caught a bug before. The partial failure ends once mail is flowing again.
torture-ci: lab
	timeout 240 bin/mailraft-lab torture --time 60s
	for seed in 231; do timeout 200 bin/mailraft-lab torture --seed $$seed --time 10s || exit 1; done
	timeout 400 bin/mailraft-lab partial --time 2s port-blocked:leader

POWERCUTTIME ?= 10m

# Each power failure discards the writes that haven't been synced.
## Simulate power failures on ext4 and XFS, for POWERCUTTIME=10m per topology in SHAPES.
powercut: lab
	for shape in $(SHAPES); do bin/mailraft-lab powercut --shape $$shape --time $(POWERCUTTIME) || exit 1; done

powercut-ci: lab
	timeout 180 bin/mailraft-lab powercut --time 40s

# The test can't reach the network, so download the modules that it needs for building images first.
## Test the Helm chart on a five-node Kubernetes cluster. Requires micromamba.
kubernetes:
	lab/kubernetes/cluster install
	go mod download && go -C lab mod download
	trap 'lab/kubernetes/cluster down' EXIT; lab/kubernetes/cluster up && \
		lab/kubernetes/cluster run go -C lab test -tags e2e -vet=off -v -count=1 -timeout 90m ./kubernetes

##@ Dovecot pair tests (require root)

# Dovecot 2.4 needs Debian 13's libraries, so the tests run it from a separate root directory.
DOVECOT24 ?= /var/cache/mailraft-dovecot24

$(DOVECOT24)/bin/bash:
	rm -rf --one-file-system $(DOVECOT24) $(DOVECOT24).new
	mmdebstrap --variant=extract --include=base-files,bash,coreutils,dash,findutils,grep,sed,util-linux,dovecot-flatcurve,dovecot-imapd,dovecot-lmtpd,dovecot-pop3d,dovecot-sieve trixie $(DOVECOT24).new
	printf '%s\n' root:x:0:0::/root:/bin/sh mail:x:8:8::/:/bin/false nobody:x:65534:65534::/:/bin/false >$(DOVECOT24).new/etc/passwd
	printf '%s\n' root:x:0: nogroup:x:65534: >$(DOVECOT24).new/etc/group
	mv $(DOVECOT24).new $(DOVECOT24)

## Run the pair's e2e tests that matter most for mail safety, and real-world configurations on Dovecot 2.3.
pair-scenarios:
	go -C lab test -tags e2e -vet=off -v -count=1 -parallel 6 -timeout 25m -run '$(PAIR_GUARDS)|$(SITE_SETTINGS)' ./e2e

## Test real-world configurations on Dovecot 2.4.
dovecot24: | $(DOVECOT24)/bin/bash
	go -C lab test -tags e2e -vet=off -v -count=1 -parallel 4 -timeout 25m -run '$(SITE_SETTINGS)' ./e2e -dovecot24 $(DOVECOT24)

## Test mailbox replication on Dovecot 2.4.
replication24: | $(DOVECOT24)/bin/bash
	go -C lab test -tags e2e -vet=off -v -count=1 -parallel 4 -timeout 2h -run 'TestDovecotPair|TestDovecotSync|TestDialTone' ./e2e -dovecot24 $(DOVECOT24)

HAPROXY3 ?= /var/cache/mailraft-haproxy3

$(HAPROXY3)/usr/sbin/haproxy:
	rm -rf --one-file-system $(HAPROXY3) $(HAPROXY3).new
	mmdebstrap --variant=extract --include=haproxy trixie $(HAPROXY3).new
	mv $(HAPROXY3).new $(HAPROXY3)

## Test admission control on Debian 13's HAProxy.
haproxy3: | $(HAPROXY3)/usr/sbin/haproxy
	libraries=$$(echo $(HAPROXY3)/usr/lib/*-linux-gnu); go test -vet=off -v -count=1 -run TestHAProxy ./mailhost/admission \
		-haproxy "$$(echo $$libraries/ld-linux-*) --library-path $$libraries $(HAPROXY3)/usr/sbin/haproxy"

# This test needs two cores to itself, so it runs separately from the other scenarios.
## Kill a Dovecot server while its replica is behind, restart it and audit 30 users' mailboxes.
failover:
	go -C lab test -tags e2e -vet=off -v -count=1 -timeout 30m -run TestMailboxServerDies ./e2e -scenario-time 25m $(FAILOVERFLAGS)

## Test failover with Dovecot 2.4 and with two Cyrus servers.
mailboxes: | $(DOVECOT24)/bin/bash
	$(MAKE) failover FAILOVERFLAGS='-dovecot24 $(DOVECOT24)'
	go -C lab test -tags e2e -vet=off -v -count=1 -timeout 15m -run 'TestCyrus$$' $(E2E)

PAIRSEED ?= $(shell date +%s)
PAIR = go -C lab test -tags e2e -vet=off -v -count=1 -timeout 2h ./e2e -scenario-time 1h

# Each type of fault is injected once, with Maildir and mdbox, on Dovecot 2.3 and 2.4.
## Corrupt, kill and fail over servers at random while users are active. Set PAIRSEED=N to reproduce a run.
pair: | $(DOVECOT24)/bin/bash
	$(PAIR) -run TestPairUnder -pair-seed $(PAIRSEED) -pair-episodes 14
	$(PAIR) -run TestPairUnder -pair-seed $(PAIRSEED) -pair-episodes 14 -dovecot24 $(DOVECOT24)

# Split the fault types between Maildir and mdbox.
pair-ci:
	go -C lab test -tags e2e -vet=off -v -count=1 -timeout 30m ./e2e -run TestPairUnder -pair-seed $(PAIRSEED)

# The actions are split evenly across two mailbox formats and two Dovecot versions.
## Check that 5,000 random user and admin actions cause no suspensions or reseeds.
routine: | $(DOVECOT24)/bin/bash
	$(PAIR) -run TestPairInOrdinaryUse -pair-seed $(PAIRSEED) -routine-actions 1252
	$(PAIR) -run TestPairInOrdinaryUse -pair-seed $(PAIRSEED)1 -routine-actions 1248 -dovecot24 $(DOVECOT24)

REPLAYS ?= 4

## Check the model of a pair against real Dovecot servers.
replay:
	go test -tags e2e -vet=off -v -count=1 -timeout 30m ./mailhost/replication/scheduler -run TestRealDovecots -replays $(REPLAYS)

##@ Tests on fresh Debian hosts (require root)

HOSTTEST = TestPackage
HOSTTIME = 4h

# The trap removes the hosts even if the test times out.
## Run the lab/hosts tests matching HOSTTEST=TestPackage, with HOSTFLAGS. See also ".ci/run list".
hosts:
	trap 'lab/hosts/debian-hosts down' EXIT; \
		go -C lab test -tags e2e -vet=off -v -count=1 -timeout $(HOSTTIME) -run '$(HOSTTEST)$$' ./hosts $(HOSTFLAGS)

# The test fails on lost or duplicated mail, or unbounded resource growth. Runs
# shorter than an hour only write bin/endurance.json. It uses more than one CPU, so
# run it alone on a two-CPU machine or it may time out.
## Run a site with users and faults for ENDURANCETIME=1h, and write docs/development/endurance.md.
endurance: export ENDURANCETIME ?= 1h
endurance: lab
	$(MAKE) hosts HOSTTEST=TestEndurance HOSTTIME=0
	bin/mailraft-lab endurance

##@ Benchmarks (require root and an idle machine)

## Benchmark against Postfix, and update docs/development/benchmarks.md and the README. Takes 45 minutes.
bench: lab
	-[ -x /usr/sbin/postconf ] || RUNLEVEL=1 apt-get install -qy --no-install-recommends postfix
	-command -v strace >/dev/null || apt-get install -qy --no-install-recommends strace
	-dpkg -s dovecot-core libsasl2-modules >/dev/null 2>&1 || \
		RUNLEVEL=1 apt-get install -qy --no-install-recommends dovecot-core libsasl2-modules
	bin/mailraft-lab bench report
	$(MAKE) site-cost
	bin/mailraft-lab bench commands

## Compare a pair with Dovecot 2.3's replicator, and update docs/development/benchmarks.md. Requires 4 GB.
site-cost:
	TMPDIR=/dev/shm go -C lab test -tags e2e -vet=off -v -count=1 -timeout 1h -run TestSiteCost ./e2e -scenario-time 1h \
		-cost-page $(CURDIR)/docs/development/benchmarks.md

## Measure a pair's load and lag with 10,000 mailboxes, for docs/development/measurements.md. Requires 4 GB.
scale:
	TMPDIR=/dev/shm go -C lab test -tags e2e -vet=off -v -count=1 -timeout 1h -run TestScale ./e2e -scale 10000

## Benchmark shards and a witness on a slow link. SHAPEFLAGS=-short sends less mail.
shapes:
	go -C lab test -tags e2e -vet=off -v -count=1 -timeout 30m -run TestShape ./e2e $(SHAPEFLAGS)

HELD ?= 10000,100000,1000000

## Benchmark with up to a million messages in the Safety Net, and write bin/growth.md. Requires 15 GB of disk.
growth: lab
	bin/mailraft-lab bench growth --held $(HELD)

## Run the Go benchmarks.
microbench:
	go test -tags e2e -run '^$$' -bench . -benchmem ./...

# mailraft-lab compiles its own mailraft binary, so this doesn't depend on build.
## Build bin/mailraft-lab, which provides more benchmarks and fault injection tests.
lab:
	go -C lab build -o ../bin/mailraft-lab .

##@ Packages and releases

# Packages are built with the latest Go patch release, regardless of the installed version.
PACKAGE_GO = go1.27.5
RELEASE = $(shell sed -n 's/^const nextRelease = "\(.*\)"$$/\1/p' member/version.go)
COMMIT_TIME = $(shell TZ=UTC git log -1 --date=format-local:%Y%m%d%H%M%S --format=%cd)
COMMIT_ID = $(shell git rev-parse HEAD | cut -c1-8)
FROZEN = testdata/releases/$(RELEASE)

packages audit: export GOTOOLCHAIN = $(PACKAGE_GO)
packages: export VERSION ?= $(RELEASE)-dev.$(COMMIT_TIME).g$(COMMIT_ID)$(if $(shell git status --porcelain),.modified)
packages: export BUILDFLAGS ?= -trimpath
packages: export ARCHITECTURES ?= amd64 arm64
packages: export FORMATS ?= deb rpm tar.gz image chart
# nfpm 2.49.2 depends on an untagged module that not every proxy serves.
packages: export NFPM = github.com/goreleaser/nfpm/v2/cmd/nfpm@v2.49.1

## Build packages, archives, images and the Helm chart in bin/packages. To build just one: ARCHITECTURES=amd64 FORMATS=deb.
packages:
	deploy/packaging/build.sh

## Build only the container image for this architecture.
image:
	$(MAKE) packages FORMATS=image ARCHITECTURES=$$(go env GOARCH)

## Print the licenses of all code linked into mailraft.
licenses:
	@go -C lab run ./licenses

VULNDB ?= https://vuln.go.dev

# Scanning the binary also covers the Go version it was built with.
# To run offline: make audit VULNDB=file:///path
## Verify the modules, and scan them and the packaged binary for known vulnerabilities.
audit: packages
	go mod verify
	GOBIN=$(CURDIR)/bin go install golang.org/x/vuln/cmd/govulncheck@latest
	@for part in ./... "-mode binary $$(echo bin/packages/*-linux-amd64/mailraft)"; do \
		bin/govulncheck -db $(VULNDB) $$part; code=$$?; \
		if [ $$code -eq 3 ]; then exit 3; fi; \
		if [ $$code -ne 0 ]; then \
			echo "NOT CHECKED: govulncheck failed. If $(VULNDB) is unreachable, rerun with network access, or set VULNDB=file:///path to use a local copy of the database."; \
			exit $$code; \
		fi; \
	done

## Regenerate the console screenshots in the docs. Requires Chromium.
pictures:
	go -C lab test -tags e2e -vet=off -count=1 -timeout 15m -run 'TestConsole$$|TestHelpdesk$$|TestConsoleShowsSite$$' ./e2e -pictures $(CURDIR)/docs/pictures

# See "Open decisions" in docs/development/maintaining.md. make passes the variables in the environment.
## Apply the owner's choices: LICENSE=SPDX-ID LICENSE_FILE=FILE MODULE=PATH CONTACT=ADDRESS.
decide:
	go -C lab run ./decide
	go -C lab mod edit -fmt

## Test decide in a scratch clone of the last commit, and build the packages there.
test-decide:
	go -C lab test -tags e2e -vet=off -count=1 -timeout 20m ./decide

# An existing release's files are never overwritten.
## Save a data directory, the encoded fields and the API as a compatibility baseline for later versions.
freeze:
	@[ ! -e $(FROZEN) ] || { echo "$(FROZEN) exists; delete it only if $(RELEASE) was never published"; exit 1; }
	go test -count=1 ./admin -run 'TestOpenAPIDocument|TestAPIIsBackwardCompatible'
	go test -count=1 ./member -run TestOldDataDirectories -freeze $(CURDIR)/$(FROZEN)/data.tar.gz
	go test -count=1 ./fsm -run TestNewEncodedFields -freeze $(CURDIR)/$(FROZEN)/fields.txt
	cp docs/reference/openapi.json $(FROZEN)

# Override the Go flags so that the environment can't affect the build.
## Build the release files and their checksums in bin/release.
release:
	@[ -z "$$(git status --porcelain)" ] || { echo "commit all changes first"; exit 1; }
	@grep -qx '## $(RELEASE)' CHANGELOG.md || { echo "CHANGELOG.md has no section for $(RELEASE)"; exit 1; }
	@cmp docs/reference/openapi.json $(FROZEN)/openapi.json || { echo "run: make freeze"; exit 1; }
	GOFLAGS="-trimpath -buildvcs=false" GOAMD64=v1 GOARM64=v8.0 $(MAKE) packages VERSION=$(RELEASE)
	rm -rf bin/release bin/packages/*/
	mv bin/packages bin/release
	cd bin/release && LC_ALL=C sha256sum mailraft* >SHA256SUMS

## Check that the release is reproducible by rebuilding it in another directory with an empty cache.
check-release:
	test -f bin/release/SHA256SUMS
	dir=$$(mktemp -d) && trap 'rm -rf $$dir' EXIT && git clone -q . $$dir/source && \
		GOCACHE=$$dir/cache $(MAKE) -C $$dir/source release && \
		cd $$dir/source/bin/release && sha256sum --check $(CURDIR)/bin/release/SHA256SUMS
