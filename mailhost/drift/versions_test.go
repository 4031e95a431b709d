package drift

import (
	"slices"
	"testing"
)

func TestBetweenVersionsOnlyComparableItemsDiffer(t *testing.T) {
	old := site{
		dovecot: "mail_location = maildir:~/Maildir\n",
		users: "userdb: bert\n  quota_rule: *:bytes=2048\nuserdb: carl\n  quota_rule: *:storage=1\n" +
			"userdb: dora\n  quota_rule: *:bytes=0\nuserdb: emil\n",
		certified: []string{"imap.example.org"},
	}
	upgraded := site{
		main:    "message_size_limit = 1\n",
		dovecot: "# 2.4.1-4 (7d8c0e5759): /etc/dovecot/dovecot.conf\nmail_driver = maildir\n",
		users:   "userdb: bert\n  quota_storage_size: 2048B\nuserdb: carl\n  quota_storage_size: 1\nuserdb: dora\n",
	}

	want := []string{
		"Postfix message_size_limit | 10240000 | 1",
		"certificate name imap.example.org in Dovecot | present | (none)",
		"certificate name imap.example.org in Postfix | present | (none)",
		"quota for carl | 1024 bytes | 1 bytes",
		"user emil | present | (none)",
	}
	if got := compareSites(t, old, upgraded); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestStorageLimitsOfBothVersions(t *testing.T) {
	for fields, want := range map[string]uint64{
		"quota_rule=*:storage=1G quota_rule2=Trash:storage=100M": 1 << 30,
		"quota_rule=*:messages=9:bytes=5M":                       5 << 20,
		"quota_rule=*:storage=2 quota2_rule=*:storage=1T":        2 << 10,
		"quota_rule=*:messages=9":                                noLimit,
		"quota/user/storage_size=3 mb":                           3 << 20,
		"quota_storage_size=7 quota_message_count=1":             7,
		"quota_storage_size=unlimited":                           noLimit,
	} {
		if got := parseStorageLimit(fields); got != want {
			t.Errorf("%s: got %d, want %d", fields, got, want)
		}
	}
}

func TestMechanismsAreComparedBetweenVersions(t *testing.T) {
	for printed, differs := range map[string]bool{
		"auth_mechanisms = plain\n":                            true,
		"auth_mechanisms = LOGIN plain\n":                      false,
		"auth_mechanisms {\n  plain = yes\n  login = yes\n}\n": false,
		"auth_mechanisms {\n  plain = yes\n  login = no\n}\n":  true,
	} {
		old, upgraded := &Inventory{Items: map[string]Item{}, Version: "2.3"}, &Inventory{Items: map[string]Item{}, Version: "2.4"}
		old.addMechanisms("auth_mechanisms = plain login\n")
		upgraded.addMechanisms(printed)

		if got := diffInventories(old, upgraded, false); (len(got) > 0) != differs {
			t.Errorf("%q: got differences %v", printed, got)
		}
	}
}
