// The rules for all JavaScript in the repository. scripts/ci/lint runs ESLint in the repository's root, to which the
// paths are relative. Prettier decides the layout within a statement.
const js = require('@eslint/js')
const globals = require('globals')

const multilineDeclarations = ['multiline-const', 'multiline-let']

module.exports = [
  { ignores: ['**/*.min.js'] },
  js.configs.recommended,
  {
    rules: {
      curly: 'error',
      'no-mixed-operators': ['error', { groups: [['&&', '||']] }],
      'no-multi-assign': 'error',
      'no-nested-ternary': 'error',
      'no-sequences': ['error', { allowInParentheses: false }],
      'one-var': ['error', 'never'],

      // A step ends with a block or a long declaration, and a declaration after an action starts the next step.
      'padding-line-between-statements': [
        'error',
        { blankLine: 'always', prev: ['multiline-block-like', ...multilineDeclarations], next: '*' },
        { blankLine: 'always', prev: 'expression', next: ['const', 'let'] },
        { blankLine: 'always', prev: '*', next: ['function', 'class'] },
        { blankLine: 'any', prev: ['case', 'default'], next: '*' },
      ],
    },
  },
  {
    files: ['edge/**/*.js'],
    languageOptions: { globals: { ...globals.browser, uPlot: 'readonly' } },
  },
  {
    files: ['scripts/**/*.js'],
    languageOptions: { sourceType: 'commonjs', globals: globals.node },
  },
  {
    // These scripts pass functions to a browser, which runs them in the page.
    files: ['scripts/e2e/dashboard/**/*.js', 'scripts/e2e/mqtt/node/browser.js'],
    languageOptions: { globals: globals.browser },
  },
]
