<?php
// A counter and locks with Predis.

declare(strict_types=1);

require 'Predis/Autoloader.php';
require __DIR__ . '/shop.php';

function connect(): Predis\Client
{
    $options = ['replication' => 'sentinel', 'service' => 'quorate'];
    if (!getenv('CA_FILE')) {
        return new Predis\Client(sentinels(), $options);
    }
    $security = [
        'scheme' => 'tls',
        'ssl' => ['cafile' => getenv('CA_FILE')],
        'username' => getenv('REDIS_USER'),
        'password' => getenv('REDIS_PASSWORD'),
    ];
    // Predis 1 drops the login from the parameters of a Sentinel, but not from a finished connection.
    $factory = new Predis\Connection\Factory();
    $sentinels = array_map(fn (array $address): object => $factory->create($address + $security), sentinels());
    return new Predis\Client($sentinels, $options + ['parameters' => $security]);
}

function answer(Predis\Client $client, string $request, string ...$words): int|bool
{
    return match ($request) {
        'count' => $client->incr('shop:count'),
        'lock' => $client->set($words[0], $words[1], 'EX', $words[2], 'NX') !== null,
        'unlock' => $client->eval(UNLOCK, 1, ...$words),
    };
}

Predis\Autoloader::register();
serve(connect(...), answer(...));
