package drift

import (
	"fmt"
	"slices"
	"testing"
)

// storeUsers returns an inventory in which each user has a mailbox and the
// given userdb quota field.
func storeUsers(quotas map[string]string) *Inventory {
	in := &Inventory{Items: map[string]Item{}}
	for user, quota := range quotas {
		in.addUsers("userdb: " + user + "\n  quota_storage_size: " + quota + "\n")
		in.Stored = append(in.Stored, user)
	}
	return in
}

func TestSampleHasOneReplicatedUserPerMatchingQuota(t *testing.T) {
	quotas := map[string]string{"anna": "1G", "bert": "1G", "carl": "1G", "dora": "2G", "emil": "3G", "fred": "4G"}
	own := storeUsers(quotas)
	quotas["emil"] = "9G"
	other := storeUsers(quotas)
	other.Stored = slices.DeleteFunc(other.Stored, func(user string) bool { return user == "anna" })
	other.addUsers("userdb lookup: user fred doesn't exist\n")

	got := chooseSample(own, other, diffInventories(own, other, false))
	if want := []string{"bert", "dora"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestSampleHasAtMostTwentyUsers(t *testing.T) {
	quotas := map[string]string{}
	for i := range 50 {
		quotas[fmt.Sprint("user", i)] = fmt.Sprint(i, "G")
	}
	if got := chooseSample(storeUsers(quotas), storeUsers(quotas), nil); len(got) != 20 {
		t.Errorf("got %d users in the sample, want 20", len(got))
	}
}

func TestLimitsLeaveOutNamesAndUsage(t *testing.T) {
	for out, want := range map[string]string{
		`[{"root":"","type":"STORAGE","value":"7","limit":"300"},{"root":"","type":"MESSAGE","value":"1","limit":"-"}]`: "300 KiB",
		`[{"root":"user","type":"MESSAGE","value":"0","limit":"9"},{"root":"user","type":"STORAGE","limit":"300"}]`:     "300 KiB, 9 messages",
		`[{"root":"user","type":"STORAGE","value":"7","limit":"-"}]`:                                                    "unlimited",
		`[]`: "unlimited",
	} {
		if got, err := formatLimits([]byte(out)); got != want {
			t.Errorf("%s: got %q, %v; want %q", out, got, err, want)
		}
	}
}

func TestEnforcedQuotaDiffersDespiteEqualFields(t *testing.T) {
	a, b, _ := startPair(t)
	a.enforce("1048576 KiB")
	b.enforce("300 KiB")
	a.expect(false)
	a.expect(false, "enforced quota for anna")
	b.expect(false, "enforced quota for anna")

	b.enforce("1048576 KiB")
	a.expect(true)
}

func TestMailboxWithUnknownQuotaIsIgnored(t *testing.T) {
	a, b, _ := startPair(t)
	a.enforce("300 KiB")
	a.expect(true)
	b.expect(true)
}
