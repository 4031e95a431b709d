package main

import (
	"fmt"
	"strings"
	"testing"

	"mailraft/admin/api"
)

func TestMessageListShowsBounces(t *testing.T) {
	m := api.Message{State: api.StateSafetyNet, RecipientsTotal: 3, RecipientsDone: 3, RecipientsFailed: 1}
	if row := fmt.Sprint(messageListing.row(0, m)); !strings.Contains(row, "safety-net (1 bounced)") || !strings.Contains(row, "2/3") {
		t.Error(row)
	}
}
