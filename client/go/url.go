package quorate

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"regexp"
	"strconv"
	"strings"
)

// target is what a URL says. No error quotes a URL: in a malformed one, any part may be the
// password.
type target struct {
	addresses      []string
	isTLS          bool
	user, password string
	database       int
	prefersLeader  bool
}

var (
	defaultPorts   = map[string]string{"quorate": "7411", "quorates": "7411", "redis": "6379", "rediss": "6379"}
	addressPattern = regexp.MustCompile(`^(?:([\w.-]+)|\[(.+)\])(?::(\d+))?$`)
	pathPattern    = regexp.MustCompile(`^(?:/(\d|1[0-5])?)?$`)
	preferPattern  = regexp.MustCompile(`^[^?]*\?prefer(=[^&]*)?$`)
	escapePattern  = regexp.MustCompile(`%[[:xdigit:]]{2}`)
)

func parseURL(text string) (target, error) {
	scheme, rest, found := strings.Cut(strings.TrimSpace(strings.TrimPrefix(text, "\ufeff")), "://")
	scheme = strings.ToLower(scheme)
	t := target{isTLS: scheme == "quorates" || scheme == "rediss"}
	if !found || defaultPorts[scheme] == "" {
		return t, errors.New("must begin with quorate://, or quorates:// for TLS")
	}
	// The last @ ends the login, so that a password may contain @ and / unescaped.
	if at := strings.LastIndexByte(rest, '@'); at >= 0 {
		user, password, _ := strings.Cut(rest[:at], ":")
		if password == "" {
			return t, errors.New("has a login without a password")
		}
		t.user, t.password, rest = unescape(cmp.Or(user, "default")), unescape(password), rest[at+1:]
	}
	end := strings.IndexAny(rest+"/", "/?#")
	tail, prefersLeader := strings.CutSuffix(rest[end:], "?prefer=leader")
	if preferPattern.MatchString(tail) {
		return t, errors.New("has an invalid option: prefer has only one value, as in ?prefer=leader")
	}
	path := pathPattern.FindStringSubmatch(tail)
	if path == nil {
		return t, errors.New("may have only a database from /0 to /15 and ?prefer=leader after its hosts")
	}
	t.database, _ = strconv.Atoi(path[1])
	for i, host := range strings.Split(rest[:end], ",") {
		address, err := parseAddress(strings.TrimSpace(host), defaultPorts[scheme])
		if err != nil {
			return t, fmt.Errorf("has %w in its address number %d", err, i+1)
		}
		t.addresses = append(t.addresses, address)
	}
	t.prefersLeader = prefersLeader && len(t.addresses) > 1
	return t, nil
}

func parseAddress(text, defaultPort string) (string, error) {
	parts := addressPattern.FindStringSubmatch(text)
	if parts == nil {
		return "", errors.New("no valid host, host:port or [IPv6]:port")
	}
	if ip, _ := netip.ParseAddr(parts[2]); parts[2] != "" && !ip.Is6() {
		return "", errors.New("no IPv6 address between the brackets")
	}
	port := cmp.Or(parts[3], defaultPort)
	if number, err := strconv.ParseUint(port, 10, 16); err != nil || number == 0 {
		return "", errors.New("no port from 1 to 65535")
	}
	return net.JoinHostPort(parts[1]+parts[2], port), nil
}

// unescape keeps a lone %, as the clients in other languages do.
func unescape(text string) string {
	return escapePattern.ReplaceAllStringFunc(text, func(escape string) string {
		plain, _ := url.PathUnescape(escape)
		return plain
	})
}
