# frozen_string_literal: true

# The cache of Rails in database 1.

require 'active_support'
require 'active_support/cache'
require 'active_support/core_ext/numeric/time'
require 'io/wait'
require 'redis'

ROUNDS = 20
$stdout.sync = true

def equal(actual, expected)
  raise "expected #{expected.inspect}, got #{actual.inspect}" unless actual == expected
end

# Rails 6.1 also swallows a StandardError that the error handler raises.
class CacheFailure < Exception; end

# By default, Rails treats an error as a miss, and waits only 1 s for a reply.
def connect(address, **options)
  ActiveSupport::Cache.lookup_store(
    :redis_cache_store,
    url: "redis://#{address}/1", read_timeout: 30, **options,
    error_handler: ->(exception:, **) { raise CacheFailure, exception.message }
  )
end

# Runs rounds before, during and after the failover, and returns their number. It repeats a round
# that the failover has interrupted.
def across_failover
  left = ROUNDS
  repeats = 0
  1.step do |round|
    left -= 1 if $stdin.wait_readable(0)
    yield round, repeats
    puts 'kill the leader' if round == ROUNDS
    return round if left.zero?
  rescue CacheFailure => e
    raise unless round > ROUNDS && left == ROUNDS && e.message.start_with?('INDOUBT', 'CLUSTERDOWN')

    puts "repeated after #{e}"
    repeats += 1
    retry
  end
end

cache, other = ARGV.map { |address| connect(address) }
durable = Redis.new(url: "redis://#{ARGV[0]}/0")
database = Redis.new(url: "redis://#{ARGV[0]}/1")
durable.set('views/1', 'durable')

logins = 0
rounds = across_failover do |round, repeats|
  # This is what `rate_limit` of a controller calls.
  logins = cache.increment('rate-limit:logins', 1, expires_in: 1.hour)
  equal logins, logins.clamp(round, round + repeats)
  equal cache.fetch("views/#{round}", expires_in: 1.hour) { { page: round } }, { page: round }
  equal other.fetch("views/#{round}") { raise 'a miss' }, { page: round }
end
equal database.dbsize, rounds + 1
equal database.ttl('rate-limit:logins').between?(3000, 3600), true
equal other.decrement('rate-limit:logins'), logins - 1
equal cache.write('views/1', 'second', unless_exist: true), false
equal other.read('views/1'), { page: 1 }

users = (1..3000).to_h { |number| ["users/#{number}", number] }
cache.write_multi(users)
cache.delete_matched('views/*')
equal database.dbsize, users.size + 1
equal other.read_multi('views/1', *users.keys), users
cache.delete_matched('users/*')
equal database.keys, ['rate-limit:logins']

admin = connect(ARGV[0], namespace: 'admin')
admin.write('menu', 'long')
equal database.dbsize, 2
admin.clear
equal database.keys, ['rate-limit:logins']

cache.clear
equal database.dbsize, 0
equal other.increment('rate-limit:logins', 1, expires_in: 1.hour), 1
equal durable.get('views/1'), 'durable'
