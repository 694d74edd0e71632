// A counter and locks with go-redis.
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
)

var unlock = redis.NewScript("return redis.call('GET', KEYS[1]) == ARGV[1] and redis.call('DEL', KEYS[1]) or 0")

func connect() *redis.Client {
	options := &redis.FailoverOptions{
		MasterName:    "quorate",
		SentinelAddrs: strings.Split(os.Getenv("SENTINELS"), ","),
	}
	if file := os.Getenv("CA_FILE"); file != "" {
		pem, err := os.ReadFile(file)
		if err != nil {
			log.Fatal(err)
		}
		roots := x509.NewCertPool()
		roots.AppendCertsFromPEM(pem)
		options.TLSConfig = &tls.Config{RootCAs: roots}
		options.Username = os.Getenv("REDIS_USER")
		options.Password = os.Getenv("REDIS_PASSWORD")
		options.SentinelUsername = options.Username
		options.SentinelPassword = options.Password
	}
	return redis.NewFailoverClient(options)
}

func answer(ctx context.Context, client *redis.Client, words []string) (any, error) {
	switch words[0] {
	case "count":
		return client.Incr(ctx, "shop:count").Result()
	case "lock":
		lease, err := time.ParseDuration(words[3] + "s")
		if err != nil {
			return nil, err
		}
		return client.SetNX(ctx, words[1], words[2], lease).Result()
	case "unlock":
		return unlock.Run(ctx, client, []string{words[1]}, words[2]).Result()
	}
	return nil, fmt.Errorf("unknown request %q", words[0])
}

func main() {
	client := connect()
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		reply, err := answer(context.Background(), client, strings.Fields(lines.Text()))
		if err != nil {
			log.Print(err)
			reply = "error"
		}
		fmt.Println(reply)
	}
}
