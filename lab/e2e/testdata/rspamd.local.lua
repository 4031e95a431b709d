-- Rules of a site for Rspamd. A word in the subject selects the rule.
local function has_word(task, word)
  return (task:get_subject() or ''):find(word, 1, true) ~= nil
end

rspamd_config.BARGAIN = {
  score = 9,
  callback = function(task) return has_word(task, 'bargain') end,
}

rspamd_config:register_symbol{
  name = 'SITE_CHANGES',
  type = 'postfilter',
  priority = 1,
  callback = function(task)
    if has_word(task, 'archive') then
      task:set_milter_reply{add_rcpt = {'<archive@outside.test>'}}
    end
    if has_word(task, 'footer') then
      task:set_message(tostring(task:get_content()) .. 'Example Ltd, registered office\r\n')
    end
  end,
}
