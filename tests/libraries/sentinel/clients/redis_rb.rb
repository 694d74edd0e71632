# frozen_string_literal: true

# A counter and locks with redis-rb.

require "redis"

UNLOCK = "return redis.call('GET', KEYS[1]) == ARGV[1] and redis.call('DEL', KEYS[1]) or 0"

def connect
  ca_file = ENV.fetch("CA_FILE")
  login = ca_file.empty? ? {} : { username: ENV.fetch("REDIS_USER"), password: ENV.fetch("REDIS_PASSWORD") }
  tls = ca_file.empty? ? {} : { ssl: true, ssl_params: { ca_file: ca_file } }
  sentinels = ENV.fetch("SENTINELS").split(",").map do |address|
    host, port = address.split(":")
    { host: host, port: Integer(port), **login }
  end
  Redis.new(url: "redis://quorate", sentinels: sentinels, **login, **tls)
end

def answer(client, request)
  case request
  in ["count"] then client.incr("shop:count")
  in ["lock", name, owner, seconds] then client.set(name, owner, nx: true, ex: Integer(seconds))
  in ["unlock", name, owner] then client.eval(UNLOCK, keys: [name], argv: [owner])
  end
end

$stdout.sync = true
client = connect
$stdin.each_line do |line|
  puts answer(client, line.split)
rescue Redis::BaseError, OpenSSL::SSL::SSLError, SystemCallError => e
  warn "#{e.class}: #{e.message}"
  puts "error"
end
