-- Keeps the stanzas for a component until Switchyard has acknowledged them, so that the failure of a node loses none.
-- For Prosody 0.12 and 13. Copy this file to a directory in plugin_paths, and enable it for each component:
--
--   Component "irc.chat.example"
--       modules_enabled = { "switchyard" }
--
-- A node puts acks='urn:switchyard:uplink:0' on its <handshake/>, and the response repeats that. The module leaves
-- all other connections alone. From then on, the node counts the stanzas that it receives, and responds to <r/>
-- with <a h='COUNT'/> (XEP-0198) when each of them has arrived or bounced. Before a planned move, it sends
-- <release xmlns='urn:switchyard:uplink:0'/>, and is then responsible for everything that the connection carries.

-- luacheck: read globals prosody, globals module

local jid = require "util.jid";
local st = require "util.stanza";
local timer = require "util.timer";

if module:get_host_type() ~= "component" then
	error("mod_switchyard belongs in the modules_enabled of a Component", 0);
end

local PROTOCOL = "urn:switchyard:uplink:0";
local MUC_USER = "http://jabber.org/protocol/muc#user";
local REQUEST = "<r xmlns='urn:xmpp:sm:3'/>";
-- Seconds from a stanza to the request that covers it. Fewer requests save CPU, but after a failure more
-- stanzas bounce that have arrived.
local REQUEST_DELAY = 0.25;
-- The memory for a connection's entries, and what one needs besides its strings.
local MAX_BYTES = 32 * 1024 * 1024;
local ENTRY_BYTES = 320;

-- An entry is what the module keeps of a stanza. It is an array, which costs less CPU than named fields.
-- DATA is the XML of a presence, and the id of any other stanza.
local POSITION, BYTES, NAME, FROM, TO, DATA, HAS_MUC_USER = 1, 2, 3, 4, 5, 6, 7;

-- These outlast a reload of the module.
local shared = module:shared("state");
-- The presence for the next connection, and the set of its "FROM TO".
shared.presence = shared.presence or {};
shared.addresses = shared.addresses or {};

local function is_room_service(address)
	local host = prosody.hosts[jid.host(address)];
	return host and host.modules.muc;
end

local function is_local_user(address)
	local host = prosody.hosts[jid.host(address)];
	return host and host.type == "local";
end

-- Returns nil for a stanza that must not bounce.
local function new_entry(stanza, xml, position)
	local name, attr = stanza.name, stanza.attr;
	local kind, from, to = attr.type, attr.from, attr.to;
	-- The node's probes are from the domain to itself, and have to pass a full queue.
	if not from or not to or from == to then
		return nil;
	end
	if name == "presence" then
		return { position, ENTRY_BYTES + #from + #to + #xml, name, from, to, xml, false };
	end
	if kind == "error" or kind == "result" then
		return nil;
	end
	-- A room would kick the occupant.
	if kind == "groupchat" and (to:find("/", 1, true) or is_room_service(from)) then
		return nil;
	end
	local id, has_muc_user = attr.id, false;
	local tags = stanza.tags;
	for index = 1, #tags do
		has_muc_user = has_muc_user or tags[index].attr.xmlns == MUC_USER;
	end
	return { position, ENTRY_BYTES + #from + #to + (id and #id or 0), name, from, to, id, has_muc_user };
end

local function bounce(entry, condition, text)
	local name, from = entry[NAME], entry[FROM];
	-- A room kicks an occupant for remote-server-timeout, also if the message was a private one.
	if name == "message" and (is_room_service(from) or entry[HAS_MUC_USER] and not is_local_user(from)) then
		condition = "resource-constraint";
	end
	local original = st.stanza(name, { from = from, to = entry[TO], id = entry[DATA] });
	module:send(st.error_reply(original, "wait", condition, text, module.host));
end

-- Removes and returns the oldest entry.
local function pop(uplink)
	local first = uplink.first;
	local entry = uplink.entries[first];
	if entry then
		uplink.entries[first], uplink.first, uplink.bytes = nil, first + 1, uplink.bytes - entry[BYTES];
	end
	return entry;
end

-- Writes `xml`, which is a stanza, and keeps its entry if there is one.
local function write(uplink, xml, entry)
	uplink.sent = uplink.sent + 1;
	if entry then
		local last = uplink.last + 1;
		uplink.entries[last], uplink.last, uplink.bytes = entry, last, uplink.bytes + entry[BYTES];
		if not uplink.is_request_due then
			uplink.is_request_due = true;
			-- Unlike a timer of the module, this one outlasts a reload.
			timer.add_task(REQUEST_DELAY, uplink.request);
		end
	end
	-- A bounce can cause another stanza for a connection that has ended.
	return uplink.has_ended or uplink.send(xml);
end

local function send_stanza(uplink, stanza)
	local xml = tostring(stanza);
	local entry = new_entry(stanza, xml, uplink.sent + 1);
	if entry and uplink.bytes + entry[BYTES] > MAX_BYTES then
		if entry[NAME] ~= "presence" then
			bounce(entry, "resource-constraint", "Too many stanzas are waiting for the component");
			return true;
		end
		entry = nil;
	end
	return write(uplink, xml, entry);
end

-- mod_component keeps the `send` that a session has at its handshake, so this has to run first.
module:hook("stanza/jabber:component:accept:handshake", function (event)
	local session = event.origin;
	if session.type ~= "component_unauthed" or session.host ~= module.host or event.stanza.attr.acks ~= PROTOCOL then
		return;
	end
	local send = session.send;
	local uplink = { send = send, sent = 0, entries = {}, first = 1, last = 0, bytes = 0 };
	function uplink.request()
		uplink.is_request_due = false;
		if session.switchyard and not uplink.has_ended then
			send(REQUEST);
		end
	end
	function session.send(data)
		if session.switchyard and type(data) == "table" then
			return send_stanza(uplink, data);
		end
		if type(data) == "table" and data.name == "handshake" then
			data.attr.acks, session.switchyard, shared.session = PROTOCOL, uplink, session;
		end
		return send(data);
	end
end, 10);

-- Returns the state of an acknowledged connection of this component.
local function uplink_of(session)
	return session.host == module.host and session.switchyard;
end

module:hook("stanza/urn:xmpp:sm:3:a", function (event)
	local uplink, count = uplink_of(event.origin), tonumber(event.stanza.attr.h or "");
	if uplink and count then
		local acknowledged = uplink.sent - (uplink.sent - count) % 2^32;
		local entries = uplink.entries;
		while entries[uplink.first] and entries[uplink.first][POSITION] <= acknowledged do
			pop(uplink);
		end
	end
	-- The last one follows <release/>.
	return event.origin.type == "component" or nil;
end);

module:hook("stanza/" .. PROTOCOL .. ":release", function (event)
	local uplink = uplink_of(event.origin);
	if uplink then
		uplink.entries, event.origin.switchyard = {}, nil;
		return true;
	end
end);

local function keep_presence(entry)
	table.insert(shared.presence, entry);
	shared.addresses[entry[FROM] .. " " .. entry[TO]] = true;
end

module:hook("component-disconnected", function (event)
	local uplink, bounced = uplink_of(event.session), 0;
	if not uplink then
		return;
	end
	uplink.has_ended = true;
	for entry in pop, uplink do
		if entry[NAME] == "presence" then
			keep_presence(entry);
		else
			bounce(entry, "remote-server-timeout", "The connection to the component ended");
			bounced = bounced + 1;
		end
	end
	module:log("info", "Unacknowledged stanzas: %d bounced, %d to be sent again", bounced, #shared.presence);
end);

-- While nothing is connected, Prosody bounces a departure. It must still follow a join that is sent again.
-- Its copy has no children, and there is one at most for each kept presence, so the memory stays bounded.
local function keep_departure(event)
	local attr = event.stanza.attr;
	local key = attr.type == "unavailable" and shared.presence[1] and ("%s %s"):format(attr.from, attr.to);
	if key and shared.addresses[key] then
		local departure = st.presence({ type = "unavailable", from = attr.from, to = attr.to });
		shared.addresses[key] = nil;
		table.insert(shared.presence, new_entry(departure, tostring(departure), 0));
	end
end
module:hook("presence/full", keep_departure);
module:hook("presence/bare", keep_departure);
module:hook("presence/host", keep_departure);

-- Runs before other modules send the current presence of users.
module:hook("component-authenticated", function (event)
	local session, presence = event.session, shared.presence;
	local uplink = uplink_of(session);
	shared.presence, shared.addresses = {}, {};
	for _, entry in ipairs(presence) do
		if uplink then
			entry[POSITION] = uplink.sent + 1;
			write(uplink, entry[DATA], uplink.bytes + entry[BYTES] <= MAX_BYTES and entry);
		else
			session.send(entry[DATA]);
		end
	end
end, 10);

-- Without the module, Prosody would keep filling the queue, and take the next <a/> for an error.
function module.unload()
	if not module.reloading and shared.session and shared.session.switchyard then
		shared.session:close("reset");
	end
end
