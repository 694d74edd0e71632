<?php
// What the programs in PHP share: their settings, and the requests of run.py.

declare(strict_types=1);

const UNLOCK = "return redis.call('GET', KEYS[1]) == ARGV[1] and redis.call('DEL', KEYS[1]) or 0";

/** @return list<array{host: string, port: int}> */
function sentinels(): array
{
    return array_map(fn (string $address): array => parse_url("//$address"), explode(',', getenv('SENTINELS')));
}

/**
 * Replaces the client after an error, as the next request to a web server would. phpredis never asks a
 * Sentinel by itself, and Predis forgets each Sentinel that has failed once.
 */
function serve(callable $connect, callable $answer): void
{
    $client = null;
    while ($line = fgets(STDIN)) {
        try {
            $client ??= $connect();
            echo json_encode($answer($client, ...explode(' ', trim($line)))), "\n";
        } catch (Exception $error) {
            $client = null;
            fwrite(STDERR, $error->getMessage() . "\n");
            echo "error\n";
        }
    }
}
