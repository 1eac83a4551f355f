local now = tonumber(ARGV[1])
local known = redis.call('HMGET', KEYS[1], 'first', 'passed')
if not known[1] then
  redis.call('HSET', KEYS[1], 'first', now, 'last', now, 'passed', 0)
  redis.call('EXPIRE', KEYS[1], 172800)
  return 0
end
if known[2] == '1' or now - tonumber(known[1]) >= tonumber(ARGV[2]) then
  redis.call('HSET', KEYS[1], 'last', now, 'passed', 1)
  redis.call('EXPIRE', KEYS[1], 3024000)
  return 1
end
redis.call('HSET', KEYS[1], 'last', now)
return 0
