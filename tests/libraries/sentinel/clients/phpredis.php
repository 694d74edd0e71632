<?php
// A counter and locks with phpredis, which leaves the loop over the Sentinels to the application.

declare(strict_types=1);

require __DIR__ . '/shop.php';

// phpredis can reconnect between a request and its reply, and then waits for the whole read timeout.
const TIMEOUT_SECONDS = 2.0;

function connect(): Redis
{
    foreach (sentinels() as ['host' => $host, 'port' => $port]) {
        $sentinel = version_compare(phpversion('redis'), '6', '<')
            ? new RedisSentinel($host, $port, TIMEOUT_SECONDS, null, 0, TIMEOUT_SECONDS)
            : new RedisSentinel(['host' => $host, 'port' => $port, 'readTimeout' => TIMEOUT_SECONDS]);
        try {
            $master = $sentinel->getMasterAddrByName('quorate');
        } catch (RedisException) {
            continue;
        }
        if ($master) {
            $client = new Redis();
            $client->connect($master[0], (int) $master[1], TIMEOUT_SECONDS, null, 0, TIMEOUT_SECONDS);
            return $client;
        }
    }
    throw new RedisException('no Sentinel names a master');
}

function answer(Redis $client, string $request, string ...$words): int|bool
{
    $reply = match ($request) {
        'count' => $client->incr('shop:count'),
        'lock' => $client->set($words[0], $words[1], ['nx', 'ex' => (int) $words[2]]),
        'unlock' => $client->eval(UNLOCK, $words, 1),
    };
    // For some errors, phpredis returns false instead of an exception.
    if ($client->getLastError() !== null || ($reply === false && $request !== 'lock')) {
        throw new RedisException($client->getLastError() ?? 'no reply');
    }
    return $reply;
}

serve(connect(...), answer(...));
