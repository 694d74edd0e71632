package quorate

import (
	"cmp"
	"os"
	"regexp"
	"strconv"
	"testing"
)

func TestTheErrorsOfOlderNodesHaveTheirCauses(t *testing.T) {
	file, err := os.ReadFile("../../tests/data/causes.txt")
	examples := regexp.MustCompile(`(?m)^([^#\s]+) (\S+) (\S+) (.*)`).FindAllStringSubmatch(string(file), -1)
	if len(examples) == 0 {
		t.Fatal("no examples: ", err)
	}
	for _, fields := range examples {
		command, _ := strconv.Atoi(fields[2])
		if e := refusal(fields[3], fields[4]); cmp.Or(string(e.Cause), "-") != fields[1] || e.Command != command {
			t.Errorf("%s: the cause is %q, and the command %d", fields[0], e.Cause, e.Command)
		}
	}
}
